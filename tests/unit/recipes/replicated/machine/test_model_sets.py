"""The order of a set differs between processes, so only an object that was stored with sets may have them."""

import logging
from collections.abc import Set
from dataclasses import dataclass, field, make_dataclass
from typing import ClassVar

import pytest

from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import entries, keys, logged, opened
from tests.unit.recipes.virtual_node import in_virtual_time
from tests.wording import facts
from zraft.recipes import Replicated, command, query
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.records import Manifest, Schema, digest
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.layout import Layout


@dataclass
class Tagged:
    tags: frozenset[str]


@dataclass
class Seats(Journal):
    free: set[str] = field(default_factory=set)

    @command
    def release(self, seats: set[str]):
        self.free |= seats
        return sorted(self.free)


class Snapshotted:
    def __init__(self, value=()):
        self.value = set(value)

    def snapshot(self):
        return sorted(self.value)

    @classmethod
    def restore(cls, data):
        return cls(data)


def holding(annotation, make=lambda: None):
    return make_dataclass("Holder", [("value", annotation, field(default_factory=make))])


@pytest.mark.parametrize(
    "cls",
    [
        holding(set[str], set),
        holding(set[int] | None),
        holding(Set[str]),
        holding(dict[str, list[Tagged]], dict),
        holding(object, lambda: {"k": [frozenset()]}),
        Snapshotted,
    ],
)
@in_virtual_time
async def test_an_object_with_a_set_is_not_created(node, cls):
    with pytest.raises(TypeError, match=facts(f"{cls.__name__}.value ... set ... dict")):
        await opened(node, cls).start()
    assert await keys(node, "j/") == []


def test_a_command_with_a_set_parameter_prevents_the_creation(client):
    class Tagging(Journal):
        @command
        def tag(self, tags: Set[str]):
            self.items.extend(tags)

    with pytest.raises(TypeError, match=facts("'tags' ... Tagging.tag ... set")):
        Replicated(client, "j", Tagging)


@in_virtual_time
async def test_results_queries_and_constants_may_be_sets(node):
    @dataclass
    class Distinct(Journal):
        KNOWN: ClassVar[frozenset[int]] = frozenset([1])

        @command
        def distinct(self) -> set[int]:
            return set(self.items)

        @query
        def among(self, wanted: set[int]) -> set[int]:
            return wanted & self.KNOWN

    async with opened(node, Distinct) as journal:
        await journal.call.add(1)
        assert await journal.call.distinct() == await journal.call.among({1, 2}) == {1}


@pytest.mark.parametrize("argument", [{1}, [{"k": (frozenset("a"),)}]])
@in_virtual_time
async def test_a_set_is_not_passed_to_a_command_of_any_version(node, argument):
    async with opened(node, type("Next", (Journal,), {"version": 2}), previous=Journal) as journal:
        for _ in range(2):
            with pytest.raises(TypeError, match=facts("argument ... add ... set")):
                await journal.call.add(argument)
            assert not any(entry.calls for entry in await entries(node))
            await journal.upgrade()


@pytest.mark.parametrize("is_annotated", [False, True])
@in_virtual_time
async def test_an_upgrade_cannot_add_the_first_set(node, is_annotated):
    class Converted(Journal):
        version = 2
        migrate = classmethod(lambda cls, old: cls(set(old.items)))

    await (await opened(node, Journal).start()).close()
    new = type("Annotated", (Seats,), {"version": 2}) if is_annotated else Converted
    async with opened(node, new, previous=Journal) as journal:
        with pytest.raises(TypeError, match="order of a set"):
            await journal.upgrade()
        assert (journal.version, await journal.call.add(1)) == (1, 1)


async def store_without_the_rule(node, cls):
    model, layout = Model(cls), Layout(b"j")
    manifest = Manifest(1000, 1024, 1, state_hash=digest(model.initial()), is_extended=True)
    values = loading.initial_keys(layout, manifest) | {layout.schema(1): model.schema.encode()}
    await loading.create(node.client, layout, values)


@in_virtual_time
async def test_a_stored_object_keeps_its_sets_through_an_upgrade(node, caplog):
    await store_without_the_rule(node, Seats)
    async with opened(node, type("Next", (Seats,), {"version": 2}), previous=Seats) as seats:
        assert await seats.call.release({"1A"}) == ["1A"]
        await seats.upgrade()
        assert await seats.call.release({"1B"}) == ["1A", "1B"]
    assert "Seats.free" in logged(caplog, logging.WARNING)[0].getMessage()


@in_virtual_time
async def test_a_stored_object_accepts_sets_as_arguments(node):
    await store_without_the_rule(node, Journal)
    async with opened(node, Journal) as journal:
        assert await journal.call.add({1}) == 1


@pytest.mark.parametrize("refuses_sets", [False, True])
def test_the_rule_is_stored_in_a_schema_of_four_fields(refuses_sets):
    schema = Schema({}, [], {"Job": ["record"]}, 2, refuses_sets)
    assert Schema.decode(schema.encode()) == schema and schema.encode()[0] == 0x94
