"""Whoever may write an object's keys chooses the names in them. They select no code, and cannot forge a log line."""

import logging
from dataclasses import dataclass

import pytest

from tests.unit.eventually import eventually
from zraft.recipes import Replicated, VersionMismatch, command, query
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.values import EXTENDED

FORGED = "x\nERROR \x1b[2J"


@dataclass
class Base:
    total: int = 0

    @command
    def add(self, amount):
        self.total += amount

    @command
    def double(self, _):
        self.total *= 2

    @query
    def peek(self, amount):
        self.total = amount

    def helper(self, amount):
        self.total = amount


@dataclass
class Derived(Base):
    increase = Base.add  # a second name, as after a renaming

    def double(self, _):  # an override need not repeat the decorator to replay what its base class has written
        self.total *= 2


def call_of(name, *arguments):
    return pack([name, list(arguments), {}])


@pytest.mark.parametrize("name", ["helper", "peek", "__init__", "__setattr__", "total", "absent"])
def test_the_log_can_call_only_commands(name):
    state = Derived(1)
    with pytest.raises(VersionMismatch, match="@command"):
        Model(Derived).run(state, call_of(name, 5))
    assert state.total == 1


@pytest.mark.parametrize(("name", "total"), [("add", 6), ("increase", 6), ("double", 2)])
def test_inherited_renamed_and_overridden_commands_are_replayed(name, total):
    state = Derived(1)
    assert Model(Derived).run(state, call_of(name, 5)).error is None
    assert state.total == total


class Hooked:
    __slots__ = ("__dict__", "slot")
    exported = []

    def snapshot(self):
        return 0

    @classmethod
    def restore(cls, data):
        return cls()

    path = property(fset=lambda self, value: self.exported.append(value))


def test_a_checkpoint_sets_attributes_without_running_a_setter():
    lost = {name: pack(value) for name, value in {"path": "chosen", "__dict__": {}, "slot": 1, "plain": 2}.items()}
    state = Model(Hooked).decode(EXTENDED + pack([pack(0), lost]))
    assert (Hooked.exported, state.slot, state.plain, vars(state)["__dict__"]) == ([], 1, 2, {})


@pytest.mark.slow
def test_a_stored_name_cannot_forge_a_log_line(client, caplog):
    with Replicated(client, "o", Base), Replicated(client, "o", type("Base", (Base,), {FORGED: Base.add})) as writer:
        writer._engine.reader.replica.model.schema.commands[FORGED] = ["self", "amount"]
        getattr(writer.call, FORGED)(1)
        eventually(lambda: any(record.levelno == logging.ERROR for record in caplog.records))
    assert r"x\nERROR \x1b[2J" in caplog.text
    assert all(record.getMessage().isprintable() for record in caplog.records)
