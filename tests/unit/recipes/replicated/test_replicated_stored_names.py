"""Whoever may write an object's keys chooses the names in them. They select no code, and cannot forge a log line."""

import logging
from dataclasses import dataclass
from functools import update_wrapper

import pytest

from tests.unit.eventually import eventually
from tests.unit.recipes.replicated.scene import logged, opened
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Replicated, VersionMismatch, command, query
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.values import EXTENDED
from zraft.recipes.replicated.runtime.logs import one_line_logger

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
    exported, default = [], 0
    path = property(fset=lambda self, value: self.exported.append(value))
    price = property(lambda self: vars(self).get("price", 0) / 100, lambda self, n: vars(self).update(price=100 * n))

    def __init__(self):
        self.price = 1

    def snapshot(self):
        return 0

    @classmethod
    def restore(cls, data):
        return cls()


@pytest.fixture(autouse=True)
def nothing_exported():
    Hooked.exported.clear()


def restored_with(**attributes):
    return Model(Hooked).decode(EXTENDED + pack([pack(0), {name: pack(each) for name, each in attributes.items()}]))


def test_a_checkpoint_sets_the_attributes_that_an_instance_can_have():
    state = restored_with(slot=1, plain=2, default=3, price=5)
    assert (state.slot, state.plain, state.default, state.price) == (1, 2, 3, 5)


@pytest.mark.parametrize("name", ["path", "__dict__", "__class__"])
def test_a_checkpoint_selects_no_setter(name):
    with pytest.raises(TypeError, match=f"Hooked.{name}"):
        restored_with(**{name: {}})
    assert Hooked.exported == []


class Reviving(Hooked):
    """Its `restore` skips `__init__`, and accepts any attribute."""

    @classmethod
    def restore(cls, data):
        state = cls.__new__(cls)
        vars(state).update(data or {})
        return state


def test_a_snapshot_cannot_permit_a_setter():
    with pytest.raises(TypeError, match="Reviving.path"):
        Model(Reviving).decode(EXTENDED + pack([pack({"path": 1}), {"path": pack("chosen")}]))
    assert Hooked.exported == []


class Growing(Reviving):
    """`rates` keeps its value under its own name, as validating descriptors and Werkzeug's `cached_property` do."""

    rates = property(lambda self: list(vars(self).get("rates", ())), lambda self, new: vars(self).update(rates=new))
    fee = property(lambda self: vars(self).get("fee", 0) / 100, lambda self, new: vars(self).update(fee=100 * new))

    def __init__(self):
        self.fee = 1

    def total(self):
        return 0


@pytest.mark.parametrize(("name", "value"), [("fee", 5), ("rates", [2]), ("total", 7)])
def test_a_checkpoint_keeps_an_attribute_with_the_name_of_a_property_or_method(name, value):
    model, state = Model(Growing), Growing()
    setattr(state, name, value)
    assert getattr(model.decode(model.encode(state)), name) == value


def test_a_getter_may_depend_on_another_stored_attribute():
    class Hiding(Reviving):
        size = property(lambda self: vars(self).get("visible") and vars(self)["size"], lambda self, new: None)

    model, state = Model(Hiding), Hiding()
    vars(state).update(size=4, visible=True)
    assert model.decode(model.encode(state)).size == 4


def test_a_migration_passes_no_stored_attribute_to_an_inherited_setter():
    class First(Hooked):
        path = property(lambda self: vars(self).get("_path"), Hooked.path.fset)

    class Next(First):
        version = 2

    old = First()
    vars(old).update(path="chosen", _path="chosen")
    assert Model(Next).migrate(old).path == "chosen"
    assert Hooked.exported == []


def test_a_migration_can_turn_any_attribute_into_a_property():
    class Next(Hooked):
        version = 2
        size = property(lambda self: vars(self).get("size"), lambda self, new: vars(self).update(size=max(0, new)))

    assert Model(Next).migrate(restored_with(size=-3)).size == 0


def test_an_override_replays_a_command_that_an_object_wraps():
    class Wrapper:
        def __init__(self, function):
            update_wrapper(self, function)

    @dataclass
    class Wrapped(Base):
        triple = Wrapper(Base.double)

    @dataclass
    class Overridden(Wrapped):
        def triple(self, _):
            self.total *= 3

    Model(Overridden).run(state := Overridden(1), call_of("triple", 0))
    assert state.total == 3


def test_an_error_quotes_a_stored_name_on_one_line():
    with pytest.raises(VersionMismatch) as raised:
        Model(Base).run(Base(), call_of(FORGED))
    assert str(raised.value).isprintable()


def test_a_replicas_logger_escapes_any_argument_and_survives_a_broken_one(monkeypatch):
    class Broken:
        __str__ = None

    logger, records, broken = one_line_logger("zraft.test.one_line"), [], Broken()
    monkeypatch.setattr(logger, "callHandlers", records.append)
    logger.error("%s %d %s", TypeError(FORGED), 7, broken)
    assert records[0].args == (r"x\nERROR \x1b[2J", 7, broken)


@pytest.mark.slow
def test_a_stored_name_cannot_forge_a_log_line(client, caplog):
    with Replicated(client, "o", Base), Replicated(client, "o", type("Base", (Base,), {FORGED: Base.add})) as writer:
        writer._engine.reader.replica.model.schema.commands[FORGED] = ["self", "amount"]
        getattr(writer.call, FORGED)(1)
        eventually(lambda: any(record.levelno == logging.ERROR for record in caplog.records))
    assert r"x\nERROR \x1b[2J" in caplog.text
    assert all(record.getMessage().isprintable() for record in caplog.records)


@pytest.mark.slow
@in_virtual_time
async def test_an_applications_error_cannot_forge_a_log_line(node, caplog):
    class Labelled(Hooked):
        label = None

        @command
        def set_label(self, label):
            self.label = label

        def snapshot(self):
            if self.label:
                raise ValueError(f"unknown label {self.label}")
            return 0

    async with opened(node, Labelled) as replica:
        await replica.call.set_label(FORGED)
    [record] = logged(caplog, logging.ERROR)
    assert record.getMessage().endswith(r"unknown label x\nERROR \x1b[2J")
