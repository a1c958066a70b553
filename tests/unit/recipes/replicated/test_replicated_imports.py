"""A module that opens a replicated object while it is being imported."""

import sys
from importlib import import_module
from importlib.machinery import PathFinder
from types import SimpleNamespace

import pytest

pytestmark = pytest.mark.slow

SOURCE = """
from dataclasses import dataclass

import zraft
from zraft.recipes import Replicated, command

STEP = 2

@dataclass
class Counter:
    value: int = 0

    @command
    def add(self):
        from opening_module import STEP
        self.value += STEP
        return self.value

client = zraft.Client([{endpoint!r}])
counter = Replicated(client, "counter", Counter)
"""


def test_a_replayed_command_can_import_the_module_that_opens_the_object(node, tmp_path, monkeypatch):
    (tmp_path / "opening_module.py").write_text(SOURCE.format(endpoint=node.endpoint))
    finder = SimpleNamespace(find_spec=lambda name, *_: PathFinder.find_spec(name, [str(tmp_path)]))
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, finder])
    for expected in (2, 4):
        module = import_module("opening_module")
        with module.client, module.counter as counter:
            assert counter.call.add() == expected
        del sys.modules["opening_module"]
