"""Each kind of change to a class, for nested classes and in successive releases. `check` agrees."""

import asyncio
from functools import partial

import pytest

from tests.unit.recipes.replicated.scene import opened
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.errors import StorageError
from zraft.recipes import Diverged, VersionMismatch
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import Dump, locate
from zraft.testing import check

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]

SOURCE = """
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from uuid import UUID, uuid4
from zraft.recipes import command, query

class Stage(Enum):
    OPEN = "open"
    PAID = "paid"

class Rejected(Exception):
    pass

@dataclass
class Line:
    count: int = 1

@dataclass
class Order:
    line: Line
    stage: Stage

@dataclass
class Shop:
    orders: list[Order] = field(default_factory=list)

    @command
    def add(self, amount: int, *, stage: Stage = Stage.OPEN) -> None:
        if amount < 0 or not isinstance(stage, Stage):
            raise Rejected
        self.orders.append(Order(Line(amount * 10), stage))

    @query
    def counts(self):
        return [each.line.count for each in self.orders]
"""
NEXT = "\n@dataclass\nclass Next(Shop):\n    version = 2\n"
HELD = ('PAID = "paid"', 'PAID = "paid"\n    HELD = "held"')


@pytest.fixture
def release(deploy):
    def release(*edits, base=SOURCE):
        for old, new in edits:
            assert old in base
            base = base.replace(old, new)
        return deploy(shop=base + NEXT)

    return release


def with_field(definition):
    return "count: int = 1", f"count: int = 1\n    {definition}"


async def save(node, path):
    path.write_bytes(Dump.of(await loading.load(node.client, await locate(node.client, b"j"))).encode())
    return path


async def assert_refused(node, app, tmp_path, error, cause):
    with pytest.raises(error, match=cause):
        await opened(node, app.Next, previous=app.Shop).start()
    with pytest.raises(AssertionError, match=cause):
        check(app.Next, [], previous=app.Shop, dump=await save(node, tmp_path / "dump"))


@pytest.mark.parametrize(
    "edits",
    [
        [("each.line.count for", "each.line.count + 0 for")],
        [("amount * 10", "10 * amount")],
        [
            ("line: Line\n    stage: Stage", "stage: Stage\n    line: Line"),
            ("Line(amount * 10), stage", "stage, Line(amount * 10)"),
        ],
        [("Line", "Row"), ("Stage", "Step")],
        [("amount", "cents"), ("*, stage:", "*, step:"), ("(stage, Stage", "(step, Stage"), (", stage))", ", step))")],
    ],
)
@in_virtual_time
async def test_a_change_that_needs_nothing_shares_the_object(node, release, tmp_path, edits):
    before = release()
    async with opened(node, before.Shop, checkpoint_every=2) as old:
        await old.call.add(amount=1, stage=before.Stage.PAID)
        app = release(*edits)
        check(app.Shop, [], dump=await save(node, tmp_path / "dump"))
        async with opened(node, app.Shop) as new:
            first, second = app.Shop.add.__code__.co_varnames[1:3]
            for number in (2, 4):
                await new.call.add(**{first: number, second: app.Shop.add.__kwdefaults__[second]})
                await old.call.add(amount=number + 1)
            await new.checkpoint()
            assert await old.call.counts() == await new.call.counts() == [10, 20, 30, 40, 50]


REPORTING = """
    @query
    def report(self) -> "Report":
        return Report(*[len(self.orders)] * len(Report.__annotations__))

@dataclass
class Report:
    booked: int
"""


@pytest.mark.parametrize("fields", [["sold"], ["booked", "free"]])
@in_virtual_time
async def test_a_class_that_only_a_query_names_is_free_to_change(node, release, tmp_path, fields):
    async with opened(node, release(base=SOURCE + REPORTING).Shop) as old:
        await old.call.add(1)
        app = release(("booked: int", "; ".join(f"{name}: int" for name in fields)), base=SOURCE + REPORTING)
        check(app.Shop, [], dump=await save(node, tmp_path / "dump"))
        async with opened(node, app.Shop) as new:
            await new.call.add(2)
            await new.checkpoint()
            assert vars(await new.call.report()) == dict.fromkeys(fields, 2)
            assert vars(await old.call.report()) == {"booked": 2}


@in_virtual_time
async def test_a_parameter_keeps_its_recorded_name_through_renames_and_a_recovery(node, release):
    for number, name in enumerate(["amount", "cents", "pence", "amount"], 1):
        async with opened(node, release(("amount", name)).Shop, recover=name == "pence") as shop:
            await shop.call.add(**{name: 1})
            assert await shop.call.counts() == [10] * number
        assert b"amount" in await node.client.get("j/live/schema/1")


@in_virtual_time
async def test_a_renamed_exception_stops_no_replica(node, release, tmp_path):
    before = release()
    async with opened(node, before.Shop) as old:
        with pytest.raises(before.Rejected):
            await old.call.add(-1)
        await asyncio.sleep(0.2)
        app = release(("Rejected", "Refused"))
        check(app.Next, [], previous=app.Shop, dump=await save(node, tmp_path / "dump"))
        async with opened(node, app.Shop) as new:
            with pytest.raises(app.Refused):
                await new.call.add(-1)
            await old.call.add(1)
            await new.checkpoint()
            assert [await each.call.counts() for each in (old, new)] == [[10], [10]]


@in_virtual_time
async def test_an_edited_command_is_refused(node, release, tmp_path):
    async with opened(node, release().Shop) as old:
        await old.call.add(1)
    await assert_refused(node, release(("* 10", "* 20")), tmp_path, Diverged, "state at position 1")


@pytest.mark.parametrize("is_in_one_release", [False, True])
@in_virtual_time
async def test_a_renamed_class_can_gain_a_field_and_a_renamed_enum_a_member(node, release, is_in_one_release):
    renames = [("Line", "Row"), ("Stage", "Step")]
    for edits in [[]] + [renames] * (not is_in_one_release):
        async with opened(node, release(*edits).Shop) as shop:
            await shop.call.add(1)
            await shop.checkpoint()
    app = release(with_field("note: str = ''"), HELD, *renames)
    async with opened(node, app.Next, previous=app.Shop) as shop:
        with pytest.raises(TypeError, match="HELD was added without a new version"):
            await shop.call.add(2, stage=app.Step.HELD)
        await shop.upgrade()
        await shop.call.add(2, stage=app.Step.HELD)
    async with opened(node, app.Next) as shop:
        assert await shop.call.counts() == [10] * (2 - is_in_one_release) + [20]


@pytest.mark.parametrize(
    ("definition", "cause"),
    [
        ("id: UUID = field(default_factory=uuid4)", r"Line\.id varies"),
        ("at: datetime = field(default_factory=datetime.now)", r"Line\.at varies"),
        ("id: int = field(kw_only=True)", "give it a default"),
    ],
)
@in_virtual_time
async def test_an_added_field_needs_a_constant_default(node, release, tmp_path, definition, cause):
    async with opened(node, release().Shop) as old:
        await assert_refused(node, release(with_field(definition)), tmp_path, VersionMismatch, cause)
        await old.call.add(1)


@in_virtual_time
async def test_an_original_field_may_have_a_varying_default(node, release):
    edits = [with_field("id: UUID = field(default_factory=uuid4)"), ("amount * 10", "amount * 10, UUID(int=amount)")]
    for expected in ([10], [10, 10]):
        async with opened(node, release(*edits).Shop) as shop:
            await shop.call.add(1)
            assert await shop.call.counts() == expected


LOOKUPS = """
from enum import EnumMeta, Flag, IntFlag

class Listed(EnumMeta):
    names = property(lambda cls: [each.name for each in cls])

class Lenient(str, Enum, metaclass=Listed):
    OTHER = "other"
    # HELD = "held"
    _missing_ = classmethod(lambda cls, value: cls.OTHER)

class Right(Flag):
    READ = 1
    WRITE = 2
    # ADMIN = 4

class Mode(IntFlag):
    READ = 1
    # ADMIN = 4

@dataclass
class Shop:
    seen: list[Stage | Lenient | Right | Mode] = field(default_factory=list)

    @command
    def run(self, expression):
        self.seen.append(result := repr(eval(expression)))
        return result
"""
EXPRESSIONS = [
    "Stage('held')",
    "Stage['HELD']",
    "list(Stage), list(reversed(Stage)), len(Stage), list(Stage.__members__)",
    "Lenient('held'), Lenient.names",
    "Right(5).value",
    "Mode(5).value",
    "'held' in Stage",
]


async def outcome(replica, expression):
    try:
        return await replica.call.run(expression)
    except (KeyError, ValueError) as error:
        return type(error), "Stage" in expression and str(error)


@in_virtual_time
async def test_the_previous_version_does_not_see_added_members(node, release):
    base = SOURCE + LOOKUPS
    app = release(HELD, ("# ", ""), base=base)
    old = await opened(node, release(base=base).Shop, checkpoint_every=3).start()
    async with old, opened(node, app.Next, previous=app.Shop) as new:
        before = [await outcome(old, each) for each in EXPRESSIONS]
        assert [await outcome(new, each) for each in EXPRESSIONS] == before
        recorded = "Stage('paid').name, Stage['OPEN'].name, Right(3).value, Stage.OPEN in Stage"
        assert await outcome(new, recorded) == repr(("PAID", "OPEN", 3, True))
        assert (app.Stage("held"), len(app.Stage)) == (app.Stage.HELD, 3)
        await new.checkpoint()
        assert old.error is None
        await new.upgrade()
        for expression, earlier in zip(EXPRESSIONS, before, strict=True):
            assert (await outcome(new, expression) == earlier) == expression.startswith("Mode")


@in_virtual_time
async def test_check_names_a_migration_that_fails_on_the_dump_and_a_damaged_dump(node, release, deploy, tmp_path):
    async with opened(node, release().Shop) as old:
        await old.call.add(1)
    app = deploy(shop=SOURCE + NEXT + "    migrate = classmethod(lambda cls, old: cls(old.orders and old.orders[5]))")
    run = partial(check, app.Next, [], previous=app.Shop, dump=(path := await save(node, tmp_path / "dump")))
    with pytest.raises(AssertionError, match="cannot upgrade .*IndexError"):
        run()
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(StorageError, match="dump: the dump is incomplete"):
        run()
