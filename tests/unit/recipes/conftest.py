"""Two clients of a fake node, which runs the real state machine on a clock that the test controls."""

import pytest

import zraft
from tests.leaks import no_leaks  # noqa: F401
from tests.unit.client.fake_node import FakeNode, Store
from tests.unit.client.key_spaces import key_space, pytest_generate_tests  # noqa: F401
from tests.unit.recipes.replicated.application import deploy  # noqa: F401


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def node(store, patient_clients):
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
