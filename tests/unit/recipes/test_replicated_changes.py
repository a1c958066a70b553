"""Each row of the guide's table of changes, for nested classes and in successive releases. `check` agrees."""

import asyncio
from functools import partial

import pytest

from tests.unit.recipes.replicated_scene import opened
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.errors import StorageError
from zraft.recipes import Diverged, VersionMismatch
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import Dump, locate
from zraft.testing import check

pytestmark = pytest.mark.slow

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


@in_virtual_time
async def test_a_parameter_keeps_its_recorded_name_through_renames_and_a_recovery(node, release):
    for number, name in enumerate(["amount", "cents", "pence", "amount"], 1):
        async with opened(node, release(("amount", name)).Shop, recover=name == "pence") as shop:
            await shop.call.add(**{name: 1})
            assert await shop.call.counts() == [10] * number
        assert b"amount" in await node.client.get("j/live/schema/1")


@in_virtual_time
async def test_a_renamed_exception_needs_a_checkpoint(node, release, tmp_path):
    before = release()
    async with opened(node, before.Shop) as old:
        with pytest.raises(before.Rejected):
            await old.call.add(-1)
        await asyncio.sleep(0.2)
        await assert_refused(node, app := release(("Rejected", "Refused")), tmp_path, Diverged, "position 1")
        await old.checkpoint()
    async with opened(node, app.Shop) as new:
        with pytest.raises(app.Refused):
            await new.call.add(-1)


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


@pytest.mark.parametrize(
    "lookup",
    ['Stage("open")', 'Stage["OPEN"]', "list(Stage)[-1]", "[*Stage.__members__.values()][-1]", "LAST", "parse()"],
)
@in_virtual_time
async def test_a_member_cannot_be_added_to_an_enum_that_commands_look_up(node, release, tmp_path, lookup):
    helpers = "LAST = list(Stage)[-1]\n\ndef parse():\n    return Stage('open')\n\nclass Rejected"
    base = SOURCE.replace(", stage))", f", {lookup}))").replace("class Rejected", helpers)
    async with opened(node, release(base=base).Shop) as old:
        await assert_refused(node, release(HELD, base=base), tmp_path, VersionMismatch, r"Stage\.HELD .* its own enum")
        await old.call.add(1)


@in_virtual_time
async def test_the_new_version_can_have_its_own_enum(node, deploy):
    source = SOURCE.replace(", stage))", ", Stage('paid')))")
    async with opened(node, deploy(shop=source).Shop) as old:
        await old.call.add(1)
    app = deploy(
        shop=source
        + """
class Step(Enum):
    OPEN = "open"
    PAID = "paid"
    HELD = "held"

@dataclass
class Next:
    version = 2
    steps: list[Step] = field(default_factory=list)

    @classmethod
    def migrate(cls, old):
        return cls([Step(each.stage.value) for each in old.orders])

    @command
    def add(self, text: str) -> list[Step]:
        self.steps.append(Step(text))
        return self.steps
"""
    )
    async with opened(node, app.Next, previous=app.Shop) as new:
        await new.upgrade()
        assert await new.call.add("held") == [app.Step.PAID, app.Step.HELD]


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
