"""Ordinary ways to write a replicated class, which must be neither refused nor misread."""

import threading
from dataclasses import dataclass, field, make_dataclass
from typing import TYPE_CHECKING

import pytest

from tests.unit.recipes.replicated.scene import opened
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import VersionMismatch, command, query
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.records import CommandEntry, Manifest
from zraft.recipes.replicated.machine.replica import Replica

if TYPE_CHECKING:
    from collections.abc import Mapping


@dataclass
class Page:
    cents: int = 0
    version: int = 0


@dataclass
class Wiki:
    pages: "Mapping[str, Page]" = field(default_factory=dict)

    @query
    def read(self, name):
        return self.pages[name]


def test_a_name_that_only_type_checkers_see_does_not_hide_the_rest_of_an_annotation():
    model, state = Model(Wiki), Wiki({"a": Page()})
    assert model.decode(model.encode(state)) == state


def test_such_a_name_needs_no_quotes():
    @dataclass
    class Lazy:
        @command
        def count(self, pages: Mapping[str, Page]) -> int:
            return len(pages)

    model = Model(Lazy)
    assert model.run(Lazy(), model.encode_call("count", [{"a": Page()}], {})).unwrap() == 1


def test_an_attribute_of_an_item_is_not_taken_for_a_class_variable():
    @dataclass
    class Versioned(Wiki):
        version = 2
        edits = 0
        last = None

        @command
        def edit(self, name):
            page = self.pages[name]
            page.version += self.version
            self.edits += 1
            self.last = name

    assert [each.split()[0] for each in Model(Versioned).problems()] == ["Versioned.edits", "Versioned.last"]


def test_a_failed_query_leaves_alone_the_exception_that_its_caller_is_handling():
    model, lock = Model(Wiki), threading.Lock()
    try:
        raise ValueError(lock)
    except ValueError as handled:
        outcome = model.query(Wiki(), model.encode_call("read", ["missing"], {}))
        assert (type(outcome.error), handled.args) == (KeyError, (lock,))  # noqa: PT017


@in_virtual_time
async def test_code_that_lacks_a_recorded_field_of_a_nested_class_is_refused(node):
    older = make_dataclass("Wiki", [("pages", make_dataclass("Page", ["cents"]), field(default_factory=dict))])
    async with opened(node, Wiki):
        with pytest.raises(VersionMismatch, match=r"Page\.version"):
            await opened(node, older).start()


@in_virtual_time
async def test_a_nested_field_is_renamed_by_keeping_the_old_class_under_another_name(node):
    def release(page, **members):
        @command
        def put(self, name, cents):
            self.pages[name] = page(cents)

        fields = [("pages", dict[str, page], field(default_factory=dict))]
        return make_dataclass("Wiki", fields, bases=(Wiki,), namespace={"put": put, **members})

    async with opened(node, release(make_dataclass("Page", ["cents"]))) as wiki:
        await wiki.call.put("a", 1)
        await wiki.checkpoint()
    renamed = make_dataclass("Page", ["price"])
    migrate = classmethod(lambda cls, old: cls({name: renamed(page.cents) for name, page in old.pages.items()}))
    previous = release(make_dataclass("OldPage", ["cents"]))
    async with opened(node, release(renamed, version=2, migrate=migrate), previous=previous) as wiki:
        await wiki.upgrade()
        assert await wiki.call.read("a") == renamed(1)


# ---- inherited migrations ------------------------------------------------------------------------------------------


def versions(migrate):
    second = type("Second", (Wiki,), {"version": 2, "migrate": classmethod(migrate)})
    return second, Model(type("Third", (second,), {"version": 3}))


def to_cents(cls, old):
    return cls({name: Page(page.cents * 100, page.version) for name, page in old.pages.items()})


def to_cents_in_a_loop(cls, old):
    for page in old.pages.values():
        page.cents *= 100
        page.version += 0
    return cls(old.pages)


def test_an_object_that_skips_a_version_runs_its_migration():
    _, third = versions(lambda cls, old: to_cents(cls, old))
    assert third.migrate(Wiki({"a": Page(1)})).pages == {"a": Page(100)}


def test_reading_the_version_of_an_item_does_not_make_a_migration_run_again():
    second, third = versions(to_cents_in_a_loop)
    assert third.migrate(second({"a": Page(100)})).pages == {"a": Page(100)}


@pytest.mark.parametrize(
    "migrate",
    [
        lambda cls, old: to_cents(cls, old) if getattr(old, "version", 1) == 2 else None,
        lambda cls, old: to_cents(cls, old) if type(old).version == 2 else None,
        lambda cls, old: to_cents(cls, old) if old.__class__.version == 2 else None,
        lambda cls, old: to_cents(cls, old) if cls.version == 3 else None,
    ],
)
def test_a_migration_that_reads_the_version_of_its_class_runs_again(migrate):
    second, third = versions(migrate)
    assert third.migrate(second({"a": Page(1)})).pages == {"a": Page(100)}


def stamped(cls, old):
    return cls({name: Page(cls.version) for name in old.pages})


def stamped_in_a_loop(cls, old):
    for page in old.pages.values():
        page.cents = cls.version
    return cls(old.pages)


def stamped_after_a_store(cls, old):
    return cls({"a": Page(*[cls.version for _ in old.pages])})


async def upgraded(node, migrate):
    """Return the page that a second replica has after the upgrade to a version that inherits `migrate`."""

    @command
    def put(self, name, cents):
        self.pages[name] = Page(cents)

    second = type("Second", (Wiki,), {"version": 2, "migrate": classmethod(migrate), "put": put})
    third = type("Third", (second,), {"version": 3})
    async with opened(node, second) as wiki:
        await wiki.call.put("a", 1)
    async with opened(node, third, previous=second) as wiki, opened(node, third, previous=second) as other:
        await wiki.upgrade()
        return await other.call.read("a")


@pytest.mark.parametrize("migrate", [stamped, stamped_in_a_loop, stamped_after_a_store])
@in_virtual_time
async def test_a_migration_that_reads_the_version_runs_again_on_every_python(node, migrate, caplog):
    assert await upgraded(node, migrate) == Page(3)
    assert "migrate" not in caplog.text


@pytest.mark.parametrize("migrate", [lambda cls, old: stamped(cls, old), lambda cls, old: cls(old.dollars), to_cents])
@in_virtual_time
async def test_a_skipped_migration_is_logged(node, migrate, caplog):
    assert await upgraded(node, migrate) == Page(1)
    assert "Third (version 3) inherits a `migrate`" in caplog.text


@pytest.mark.parametrize(
    ("migrate", "decision"),
    [
        (stamped, True),
        (to_cents, False),
        (lambda cls, old: cls({"pages": old.pages, "version": 2}), False),
        (lambda cls, old: cls(old.pages), None),
    ],
)
def test_a_decision_is_recorded_only_for_a_migration_that_mentions_a_version(migrate, decision):
    second, third = versions(migrate)
    assert third.is_hook_general(second()) is decision
    assert third.is_hook_general(Wiki()) is None


@pytest.mark.parametrize(
    ("migrate", "decision", "cents"),
    [
        (stamped_in_a_loop, False, 1),
        (lambda cls, old: stamped(cls, old), True, 3),
        # The entries of 0.6.0 have no decision.
        (stamped_in_a_loop, None, 3),
        (stamped, None, 3),
        (stamped_after_a_store, None, 1),
    ],
)
def test_a_replica_follows_the_decision_in_the_entry(migrate, decision, cents):
    second, third = versions(migrate)
    models = {2: Model(second), 3: third}
    replica = Replica(models, Manifest(1000, 1024, 2, position=1), models[2].encode(second({"a": Page(1)})))
    data = CommandEntry(-1, b"", [], upgrade_to=3, is_hook_general=decision).encode()
    replica.apply(CommandEntry.decode(data), len(data), revision=1)
    assert replica.state.pages == {"a": Page(cents)}


@pytest.mark.parametrize("is_extended", [False, True])
@pytest.mark.parametrize("decision", [None, False, True])
def test_an_upgrade_entry_keeps_its_format_beside_a_decision(is_extended, decision):
    entry = CommandEntry(1, b"hash", [], 3, is_extended, is_hook_general=decision)
    assert CommandEntry.decode(entry.encode())._replace(skips=()) == entry
