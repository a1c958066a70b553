"""Changed code meets a stored object: edits, refactorings, canaries, new commands and new types."""

import asyncio
import logging
import time
from collections import deque
from dataclasses import dataclass, field
from decimal import Decimal

import pytest

import zraft
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import (
    Inflating,
    Upgraded,
    about,
    before_writes_to,
    crash,
    create_basic,
    delay_checkpoints,
    entries,
    keys,
    logged,
    opened,
    published,
    raising,
    seconds_to_fail,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Diverged, VersionMismatch, command, query
from zraft.recipes.replicated.machine import code
from zraft.recipes.replicated.machine.records import Checksum
from zraft.recipes.replicated.runtime.checkpoints import TAKEOVER_SECONDS
from zraft.recipes.replicated.runtime.checksums import QUIET_PER_CHECKSUM_SECONDS, QUIET_SECONDS
from zraft.recipes.replicated.runtime.confirmation import PROOF_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]


@dataclass
class Account:
    balance: int = 0

    @command
    def deposit(self, amount):
        self.balance += amount - 1

    @query
    def total(self):
        return self.balance


class Edited(Account):
    @command
    def deposit(self, amount):
        self.balance += amount - 2


class Refactored(Account):
    @command
    def deposit(self, amount):
        self.balance = self.balance - 1 + amount


async def total(node, cls=Account, **options):
    async with opened(node, cls, **options) as account:
        return await account.call.total()


async def checksum_position(node):
    return Checksum.decode(await node.client.get("j/live/checksum")).position


# ---- edited commands -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["close without a checkpoint", "crash after a pause"])
@in_virtual_time
async def test_an_edit_is_refused_and_a_refactoring_is_not(node, ending):
    account = await opened(node, Account).start()
    for _ in range(3):
        await account.call.deposit(10)
    if ending.startswith("close"):
        await account.close()
    else:
        await asyncio.sleep(2 * QUIET_SECONDS)
        await crash(account)
    assert await seconds_to_fail(node, Diverged, total(node, Edited)) == about(0)
    assert [await total(node, Refactored), await total(node)] == [27, 27]


@in_virtual_time
async def test_after_a_crash_other_code_needs_the_previous_code_or_a_recovery(node):
    for expected, way_out in ((9, {"cls": Account}), (18, {"cls": Refactored, "recover": True})):
        account = await opened(node, Account).start()
        await account.call.deposit(10)
        await crash(account)
        for cls in (Edited, Refactored):
            assert await seconds_to_fail(node, VersionMismatch, total(node, cls)) == pytest.approx(PROOF_SECONDS, 0.1)
        assert [await total(node, **way_out), await total(node, Refactored)] == [expected] * 2


@in_virtual_time
async def test_after_a_crash_another_python_opens_with_a_warning(node, caplog, monkeypatch):
    account = await opened(node, Account).start()
    await account.call.deposit(10)
    await crash(account)
    monkeypatch.setattr(code, "_PYTHON", b"4.0:")
    assert (await total(node), len(logged(caplog, logging.WARNING))) == (9, 1)
    assert (await published(node)).position == 2


@in_virtual_time
async def test_beside_a_busy_object_an_edit_fails_alone_and_a_refactoring_opens(node):
    async def load():
        nonlocal count
        while not is_done:
            await account.call.deposit(2)
            count += 1
            await asyncio.sleep(QUIET_SECONDS / 2)

    count, is_done = 0, False
    async with opened(node, Account) as account:
        writer = asyncio.Task(load())
        for _ in range(2):
            await asyncio.sleep(0.5)
            assert await seconds_to_fail(node, Diverged, total(node, Edited)) < 1
        await asyncio.sleep(0.5)
        assert 0 < await total(node, Refactored) <= count + 1
        is_done = True
        await writer
        assert (await checksum_position(node), await account.call.total()) == (0, count)


@pytest.mark.parametrize("checkpoint_every", [1, 1000])
@in_virtual_time
async def test_a_canary_that_had_nothing_to_replay_publishes_nothing_and_fails_alone(node, checkpoint_every):
    async with opened(node, Account, checkpoint_every=checkpoint_every) as account, opened(node, Edited) as canary:
        delay_checkpoints(account, 0.5)
        account._running().reader.checksum_seconds = 0.02  # so the log counts as quiet after 0.4 s
        await account.call.deposit(10)
        await asyncio.sleep(1)
        assert (type(canary.error), account.error, await total(node)) == (Diverged, None, 9)


@in_virtual_time
async def test_a_replica_with_other_code_takes_a_checkpoint_only_if_it_is_told_to(node):
    async with opened(node, Refactored, checkpoint_every=1) as watcher:
        undo = before_writes_to(node, "j/claim", raising(zraft.Unavailable("down")))
        account = await opened(node, Account).start()
        await account.call.deposit(10)
        await crash(account)
        undo()
        await asyncio.sleep(5)
        assert (await published(node)).position == 0
        start = node.now
        await watcher.checkpoint()
        assert (node.now - start > TAKEOVER_SECONDS, await total(node)) == (True, 9)


@in_virtual_time
async def test_only_the_last_caller_writes_a_checksum_once_the_log_is_quiet(node):
    async with opened(node, Account) as first, opened(node, Account) as second:
        for account in (first, second, first, second):
            await account.call.deposit(1)
            await asyncio.sleep(QUIET_SECONDS * 0.7)
        assert await checksum_position(node) == 0
        await asyncio.sleep(1)
    assert (await checksum_position(node), (await node.client.get_entry("j/live/checksum")).version) == (4, 2)


@in_virtual_time
async def test_a_closing_replica_covers_its_commands_although_the_last_caller_crashed(node):
    async with opened(node, Account) as first:
        second = await opened(node, Account).start()
        await first.call.deposit(2)
        await second.call.deposit(2)
        await crash(second)
        await asyncio.sleep(1)
    assert await total(node, Refactored) == 2


@in_virtual_time
async def test_a_checksum_is_not_stored_after_a_later_entry(node):
    async with opened(node, Account) as first, opened(node, Account) as second:

        async def overtake():
            undo()
            await second.call.deposit(2)

        undo = before_writes_to(node, "live/checksum", overtake)
        await first.call.deposit(2)
        await asyncio.sleep(1)
        assert (await checksum_position(node), first.error, second.error) == (2, None, None)


@in_virtual_time
async def test_a_caller_publishes_checkpoints_although_other_code_shares_the_log(node):
    async with opened(node, Account, checkpoint_every=2) as account, opened(node, Refactored) as other:
        await account.call.deposit(2)
        await other.call.deposit(2)
        await asyncio.sleep(QUIET_SECONDS / 2)
        assert (await published(node)).position == 2


@in_virtual_time
async def test_a_large_state_gets_fewer_checksums(node):
    class Large(Account):
        def snapshot(self):
            node.block(0.05)
            return self.balance

        restore = classmethod(lambda cls, data: cls(data))

    async with opened(node, Large) as account:
        for pause, position in ((0.2, 1), (0.05 * QUIET_PER_CHECKSUM_SECONDS - 0.1, 1), (1.2, 3)):
            await account.call.deposit(1)
            await asyncio.sleep(pause)
            assert await checksum_position(node) == position


@in_virtual_time
async def test_the_same_code_with_a_snapshot_in_varying_order_still_opens(node, caplog):
    orders = [1]

    class Unsorted(Journal):
        def snapshot(self):
            return self.items[:: orders[-1]]

        restore = classmethod(lambda cls, data: cls(data))

    async with opened(node, Unsorted) as journal:
        await asyncio.gather(journal.call.add("a"), journal.call.add("b"))
    orders.append(-1)

    class Changed(Unsorted):
        @command
        def add(self, item):
            self.items.append("other")
            return len(self.items)

    await seconds_to_fail(node, Diverged, opened(node, Changed).start())
    async with opened(node, Unsorted) as journal:
        assert (sorted(journal.stale.read()), len(logged(caplog, logging.WARNING))) == (["a", "b"], 1)


@in_virtual_time
async def test_a_change_that_the_code_id_misses_is_still_refused(node):
    fees = [1]

    class Configured(Account):
        @command
        def deposit(self, amount):
            self.balance += amount - fees[-1]

    async with opened(node, Configured) as account:
        await account.call.deposit(10)
    fees.append(2)
    await seconds_to_fail(node, Diverged, total(node, Configured))


# ---- other changes without a version -------------------------------------------------------------------------------


@in_virtual_time
async def test_a_new_command_is_refused_until_an_upgrade_or_a_recovery(node):
    async with opened(node, Journal) as old, opened(node, Inflating) as new:
        await seconds_to_fail(node, VersionMismatch, new.call.inflate(1))
        assert [await new.call.add("a"), await old.call.add("b")] == [1, 2]
    async with opened(node, Inflating, recover=True) as new:
        await new.call.inflate(1)
    with pytest.raises(VersionMismatch, match=r"position 4.*Journal\.inflate"):
        await opened(node, Journal).start()


@dataclass
class Pair:
    left: int = 0
    right: int = 0

    @command
    def shift(self, value):
        self.left, self.right = self.right, value
        return self.left


@dataclass
class Reordered:
    right: int = 0
    left: int = 0
    shift = Pair.shift


@pytest.mark.parametrize("has_schema", [True, False])
@in_virtual_time
async def test_the_order_of_the_fields_does_not_matter(node, has_schema):
    async with opened(node, Pair, checkpoint_every=2) as pair:
        if not has_schema:
            await pair.call.shift(0)
            await pair.checkpoint()
            await node.client.delete_prefix("j/live/schema/")
        async with opened(node, Reordered) as reordered:
            assert [await each.call.shift(n) for n, each in enumerate([pair, reordered] * 3, 1)] == [0, 1, 2, 3, 4, 5]
            await reordered.checkpoint()
            assert (pair.error, reordered.error) == (None, None)


@in_virtual_time
async def test_a_process_whose_new_version_has_other_fields_fails_alone(node):
    @dataclass
    class Other(Upgraded):
        extra: int = 0

    async with opened(node, Upgraded, previous=Inflating) as one, opened(node, Other, previous=Inflating) as other:
        await other.call.add("a")
        await one.upgrade()
        await asyncio.sleep(0.1)
        assert (type(other.error), await one.call.add("b")) == (VersionMismatch, 3)


# ---- creation ------------------------------------------------------------------------------------------------------


@dataclass
class Clocked(Journal):
    since: int = field(default_factory=time.perf_counter_ns)


@dataclass
class Unstorable(Journal):
    queues: dict[str, deque] = field(default_factory=dict)


@pytest.mark.parametrize(("cls", "cause"), [(Clocked, "deterministic"), (Unstorable, "queues")])
@in_virtual_time
async def test_a_refused_class_creates_nothing(node, cls, cause):
    with pytest.raises(TypeError, match=cause):
        await opened(node, cls).start()
    assert await keys(node, "") == []


@in_virtual_time
async def test_an_existing_object_opens_with_a_warning_about_a_field(node, caplog):
    @dataclass
    class Loose(Journal):
        queues: dict = field(default_factory=dict)

    await opened(node, Loose).start()
    async with opened(node, Unstorable) as journal:
        assert await journal.call.add("a") == 1
    assert ["queues" in each.getMessage() for each in logged(caplog, logging.WARNING)] == [True]


@pytest.mark.parametrize("name", ["ids", "claim", "live/other", "chunks/0/x", "reserve/1"])
@in_virtual_time
async def test_creation_replaces_no_key(node, name):
    await node.client.set_many({f"j/{name}": "mine", "j/other": "mine"})
    with pytest.raises(zraft.InvalidRequest, match=f"j/{name}"):
        await opened(node).start()
    assert await keys(node, "j/") == sorted([b"j/other", f"j/{name}".encode()])
    await node.client.delete(f"j/{name}")
    await opened(node).start()


class Longer(Upgraded):
    @command
    def clear(self):
        self.items.clear()


@pytest.mark.parametrize("is_created_by_the_new_release", [True, False])
@in_virtual_time
async def test_a_new_object_has_the_previous_version_until_it_needs_the_new_one(node, is_created_by_the_new_release):
    if not is_created_by_the_new_release:
        await opened(node).start()
    async with opened(node, Longer, previous=Inflating) as new, opened(node) as old:
        assert [await new.call.add("a"), await old.call.add("b"), new.version] == [1, 2, 1]
        if is_created_by_the_new_release:
            await new.call.clear()
        else:
            with pytest.raises(AttributeError):
                await new.call.clear()
        assert new.version == 1 + is_created_by_the_new_release


# ---- the extended format -------------------------------------------------------------------------------------------


class Typed(Journal):
    @command
    def add_set(self):
        self.items.append({1})

    @command
    def as_set(self):
        return set(self.items)


@in_virtual_time
async def test_extended_results_and_queries_leave_the_format_basic(node):
    await create_basic(node, Typed)
    async with opened(node, Typed) as journal:
        await journal.call.add(1)
        assert await journal.call.as_set() == {1}
        await journal.checkpoint()
    assert not (await published(node)).is_extended


@pytest.mark.parametrize("cause", ["argument", "quiet", "busy", "checkpoint", "interval"])
@in_virtual_time
async def test_an_extended_value_switches_the_format_once(node, cause):
    every = {"busy": 2, "interval": 1}.get(cause, 1000)
    await create_basic(node, Typed, checkpoint_every=every)
    async with opened(node, Typed) as journal, opened(node, Typed) as other:
        await (journal.call.add(Decimal(1)) if cause == "argument" else journal.call.add_set())
        if cause == "checkpoint":
            await other.checkpoint()
        elif cause == "busy":
            for _ in range(10):
                await journal.call.drop(0)
        else:
            await asyncio.sleep(0.5)
        assert (await published(node)).is_extended
        assert (await node.client.get_entry("j/live/head")).version <= (13 if cause == "busy" else 4)
        assert sum(entry.is_extended for entry in await entries(node)) <= 1
        async with opened(node, Typed) as late:
            assert late.stale.read() == await other.call.read() == [Decimal(1) if cause == "argument" else {1}]


@pytest.mark.parametrize("is_stored", [False, True])
@in_virtual_time
async def test_another_result_is_accepted_in_every_format(node, is_stored):
    class Other(Typed):
        @command
        def as_set(self):
            return {"other"}

    if is_stored:
        await create_basic(node, Typed)
    async with opened(node, Typed) as journal:
        await journal.call.add(Decimal(1) if is_stored else 1)
        await journal.call.as_set()
    async with opened(node, Other) as other:
        assert (await other.call.read(), await other.call.as_set()) == ([1], {"other"})


@in_virtual_time
async def test_a_command_switches_the_format_and_records_a_missing_schema(node):
    await create_basic(node, Typed, checkpoint_every=1)
    await node.client.delete_prefix("j/live/schema/")
    async with opened(node, Typed) as journal:
        journal._running().checkpointer._extend = lambda: asyncio.sleep(0.1)  # as if other entries always came first
        await journal.call.add_set()
        await journal.call.add("a")
        await asyncio.sleep(0.5)
        assert ((await published(node)).is_extended, await keys(node, "j/live/schema/")) == (True, [b"j/live/schema/1"])
