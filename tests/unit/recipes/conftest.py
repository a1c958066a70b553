"""Two clients of a fake node, which runs the real state machine on a clock that the test controls."""

import sys
from pathlib import Path

import pytest

import zraft

sys.path.append(str(Path(__file__).parents[1] / "client"))

from fake_node import FakeNode, Store


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def node(store):
    with FakeNode(store) as node:
        yield node


@pytest.fixture
def client(node):
    with zraft.Client([node.endpoint]) as client:
        yield client


@pytest.fixture
def other(node):
    with zraft.Client([node.endpoint]) as client:
        yield client
