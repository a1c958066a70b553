"""Replicated objects in virtual time: batching, timeouts, outages, takeovers, and the space that checkpoints use."""

import asyncio
import logging
from contextlib import AsyncExitStack
from random import Random

import pytest

import zraft
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncReplicated, Diverged, ReplicaFailed, ResultLost, command
from zraft.recipes.mirror import SILENCE_SECONDS
from zraft.recipes.replicated import checkpoints, follower, loading, reserve
from zraft.recipes.replicated.appender import GRACE_SECONDS
from zraft.recipes.replicated.checkpoints import POLL_SECONDS, RETRY_SECONDS, TAKEOVER_SECONDS
from zraft.recipes.replicated.layout import Entry, Manifest
from zraft.recipes.replicated.model import Model
from zraft.sim.programs import TIMEOUT_S

pytestmark = pytest.mark.slow

FULL = 1
"""A quota below any usage: freed space is gone at once, as if another client had taken it."""


class Inflating(Journal):
    @command
    def inflate(self, size):
        self.items.append(bytes(size))

    @command
    def add_set(self):
        self.items.append(set())

    @command
    def ignore(self, padding):
        pass


class Upgraded(Inflating):
    version = 2

    @classmethod
    def migrate(cls, old):
        return cls([*old.items, "migrated"])


def opened(node, cls=Inflating, **options):
    return AsyncReplicated(node.client, "j", cls, **options)


def about(seconds):
    return pytest.approx(seconds, abs=0.06)


async def keys(node, prefix):
    return [each.key for each in await node.client.range(prefix, keys_only=True)]


async def published(node):
    return Manifest.decode(await node.client.get("j/live/manifest"))


async def entries(node):
    found = sorted(await node.client.range("j/live/log/"), key=lambda each: each.mod_revision)
    return [Entry.decode(each.value) for each in found]


async def loaded(node):
    async with opened(node) as late:
        return late.stale.read()


async def seconds_until(node, condition):
    start = node.now
    while not condition():
        await asyncio.sleep(0.01)
    return node.now - start


async def seconds_to_fail(node, error, awaitable):
    start = node.now
    with pytest.raises(zraft.ZraftError) as raised:
        await awaitable
    assert type(raised.value) is error
    return node.now - start


def before_writes_to(node, part, action):
    """Await `action()` before each transaction that writes a key with this part. Return a function to undo it."""
    send = node.client.txn

    async def txn(conditions, operations=(), *arguments, **options):
        if conditions and part in repr(operations):
            await action()
        return await send(conditions, operations, *arguments, **options)

    node.client.txn = txn
    return lambda: setattr(node.client, "txn", send)


def count_range_results(node):
    """Return a list that receives the number of keys in each range read."""
    read, counts = node.client.range, []

    async def counting(*arguments, **options):
        counts.append(len(found := await read(*arguments, **options)))
        return found

    node.client.range = counting
    return counts


def raising(error):
    async def action():
        raise error

    return action


def logged(caplog, level):
    return [each for each in caplog.records if each.levelno == level and "replicated" in each.name]


# ---- opening and closing -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("option", "largest"), [("checkpoint_every", 2**32 - 1), ("chunk_bytes", 512 * 1024)])
@in_virtual_time
async def test_options_are_bounded(node, option, largest):
    for valid in (1, largest):
        opened(node, **{option: valid})
    for invalid in (-1, 0, largest + 1, largest + 2, 1.0, True):
        with pytest.raises(zraft.InvalidRequest, match=option):
            opened(node, **{option: invalid})


@in_virtual_time
async def test_the_previous_class_must_be_older_and_have_a_migration(node):
    third = type("Third", (Upgraded,), {"version": 3})
    for cls, previous in ((Upgraded, Upgraded), (Upgraded, third), (type("New", (Journal,), {"version": 2}), Journal)):
        with pytest.raises(TypeError, match="migrate"):
            opened(node, cls, previous=previous)


def test_the_default_options_of_a_blocking_replica(client):
    with zraft.recipes.Replicated(client, "j", Journal) as journal:
        assert next(journal.changes()) == 0
        assert Manifest.decode(client.get("j/live/manifest"))[:3] == (1000, 32768, 1)
        client.set("j/live/diverged", "1")
    with pytest.raises(Diverged):
        zraft.recipes.Replicated(client, "j", Journal)


@in_virtual_time
async def test_a_new_object_reserves_both_slots_and_keeps_its_first_options(node):
    await asyncio.gather(loaded(node), loaded(node))
    async with opened(node, checkpoint_every=1, chunk_bytes=1) as journal:
        await journal.call.add("a")
    assert (await published(node))[:4] == (1000, 32768, 1, 0)
    chunks = {each.key: len(each.value) for each in await node.client.range("j/chunks/")}
    assert chunks == {b"j/chunks/0/00000000": 32768, b"j/chunks/1/00000000": 32768}


@in_virtual_time
async def test_start_and_close_are_idempotent_and_an_object_can_be_started_again(node, caplog):
    journal = opened(node)
    await journal.close()
    with pytest.raises(zraft.InvalidRequest):
        journal.stale.read()
    for length in (1, 2):
        assert await journal.start() is await journal.start() is journal
        assert await journal.call.add("a") == length
        start = node.now
        await journal.close()
        await journal.close()
        assert node.now - start == about(0)
        await seconds_to_fail(node, zraft.Closed, journal.call.add("b"))
    assert not hasattr(journal.call, "__wrapped__")
    assert logged(caplog, logging.ERROR) == logged(caplog, logging.WARNING) == []


@in_virtual_time
async def test_changes_yields_each_new_position_until_the_object_is_closed(node):
    async def follow():
        return [position async for position in journal.changes()]

    async with opened(node) as journal:
        positions = asyncio.Task(follow())
        for item in "ab":
            await asyncio.sleep(1.5)
            await journal.call.add(item)
        await asyncio.sleep(0.1)
    assert await positions == [0, 1, 2]


@in_virtual_time
async def test_a_failed_recovery_closes_the_replica(node):
    async with opened(node) as journal:
        await journal.call.add_set()
    recovering = opened(node, recover=True)
    with pytest.raises(TypeError):
        await recovering.start()
    assert isinstance(recovering.error, zraft.Closed)


# ---- commands ------------------------------------------------------------------------------------------------------


def padding_for(size):
    overhead = len(Model(Inflating).encode_call("ignore", [bytes(size - 30)], {})) - (size - 30)
    return bytes(size - overhead)


@in_virtual_time
async def test_the_size_of_a_command_is_limited(node):
    async with opened(node) as journal:
        await journal.call.ignore(padding_for(1_000_000))
        await seconds_to_fail(node, zraft.InvalidRequest, journal.call.ignore(padding_for(1_000_001)))
        assert journal.position == 1


@pytest.mark.parametrize(("excess", "batches"), [(-1, [3, 1]), (0, [3, 1]), (1, [2, 2])])
@in_virtual_time
async def test_concurrent_calls_share_an_entry_up_to_its_size_limit(node, excess, batches):
    sizes = [1001, 3001, 64 * 1024 - 4002 + excess, 500]
    async with opened(node) as journal:
        await asyncio.gather(*(journal.call.ignore(padding_for(size)) for size in sizes))
        assert [len(entry.calls) for entry in await entries(node)] == batches


@in_virtual_time
async def test_only_calls_with_similar_deadlines_share_an_entry(node):
    async with opened(node) as journal:
        await journal.call.add(0)
        undo = before_writes_to(node, "live/log", lambda: asyncio.sleep(1))
        calls = []
        for pause in (0.1, GRACE_SECONDS - 0.02, 0.04, 0.01, 0):
            calls.append(asyncio.Task(journal.call.add(0)))
            await asyncio.sleep(pause)
            undo()
        assert await asyncio.gather(*calls) == [2, 3, 4, 5, 6]
        assert [len(entry.calls) for entry in await entries(node)] == [1, 1, 2, 2]


@in_virtual_time
async def test_a_command_that_was_never_sent_is_reported_as_not_applied(node):
    async with opened(node) as journal:
        node.is_down = True
        assert await seconds_to_fail(node, zraft.Unavailable, journal.call.add("first")) == about(TIMEOUT_S)
        node.is_down = False
        await asyncio.sleep(3)
        assert await journal.call.add("a") == 1
        undo = before_writes_to(node, "live/log", lambda: asyncio.sleep(5))
        slow = asyncio.Task(seconds_to_fail(node, zraft.OutcomeUnknown, journal.call.add("slow")))
        await asyncio.sleep(0.1)
        undo()
        queued = await seconds_to_fail(node, zraft.Unavailable, journal.call.add("queued"))
        assert [await slow, queued] == [about(TIMEOUT_S + GRACE_SECONDS)] * 2
        await asyncio.sleep(5)
        assert await journal.call.read() == ["a", "slow"]


@pytest.mark.parametrize(("part", "error"), [("j/ids", zraft.Unavailable), ("live/log", zraft.OutcomeUnknown)])
@in_virtual_time
async def test_only_the_transaction_with_the_command_makes_its_outcome_unknown(node, part, error):
    async with opened(node) as journal:
        before_writes_to(node, part, raising(zraft.OutcomeUnknown("no response")))
        assert await seconds_to_fail(node, error, journal.call.add("a")) == about(0)


@in_virtual_time
async def test_a_queued_command_gets_only_the_rest_of_its_timeout(node):
    async with opened(node) as journal:
        await journal.call.add("a")
        node.is_down = True
        first = asyncio.Task(seconds_to_fail(node, zraft.OutcomeUnknown, journal.call.add("b")))
        await asyncio.sleep(0.5)
        with pytest.raises((zraft.Unavailable, zraft.OutcomeUnknown)):
            start = node.now
            await journal.call.add("c")
        assert [await first, node.now - start] == [about(TIMEOUT_S)] * 2


@in_virtual_time
async def test_a_replica_that_gets_no_changes_reports_its_lag_and_then_an_outage(node):
    async with opened(node) as journal:
        for item in "abc":
            await journal.call.add(item)
        assert (journal.lag, journal.error) == (0, None)
        node.holds_watches = True
        start = node.now
        for item in "de":
            assert await seconds_to_fail(node, ResultLost, journal.call.add(item)) == about(TIMEOUT_S + GRACE_SECONDS)
        assert await seconds_to_fail(node, zraft.Unavailable, journal.call.read()) == about(TIMEOUT_S)
        assert (journal.position, journal.lag, journal.stale.read()) == (3, 2, list("abc"))
        await seconds_until(node, lambda: journal.error)
        assert isinstance(journal.error, zraft.Unavailable) and node.now - start < max(SILENCE_SECONDS, 6.5) + 0.2
        node.holds_watches = False
        assert await seconds_until(node, lambda: not journal.error) < follower.RETRY_SECONDS + 0.1
        assert (journal.lag, journal.stale.read()) == (0, list("abcde"))


@in_virtual_time
async def test_a_late_result_reaches_its_caller_although_other_entries_were_sent_since(node):
    async with opened(node) as journal:
        await asyncio.sleep(7)
        node.holds_watches, calls = True, []
        for pause in (0.5, 0.5, TIMEOUT_S - 0.9, 0.05):
            calls.append(asyncio.Task(journal.call.add("a")))
            await asyncio.sleep(pause)
        node.holds_watches = False
        assert await asyncio.gather(*calls) == [1, 2, 3, 4]


@in_virtual_time
async def test_results_that_nobody_awaits_are_not_kept(node):
    async with opened(node) as journal:
        await journal.call.add("a")
        undo = before_writes_to(node, "live/log", raising(zraft.OutcomeUnknown("no response")))
        await seconds_to_fail(node, zraft.OutcomeUnknown, journal.call.add("lost"))
        undo()
        await asyncio.sleep(TIMEOUT_S + GRACE_SECONDS + 0.1)
        await journal.call.add("b")
        assert journal._running().follower.outcomes == {}


@in_virtual_time
async def test_closing_fails_queued_commands_and_reports_a_committed_one(node):
    journal = await opened(node).start()
    await journal.call.add("a")
    before_writes_to(node, "live/log", lambda: asyncio.sleep(1))
    sent = asyncio.Task(seconds_to_fail(node, ResultLost, journal.call.add("sent")))
    await asyncio.sleep(0.1)
    queued = asyncio.Task(seconds_to_fail(node, zraft.Closed, journal.call.add("queued")))
    await asyncio.sleep(0.1)
    await journal.close()
    assert [await sent, await queued] == [about(1), about(0.1)]
    assert await loaded(node) == ["a", "sent"]


@in_virtual_time
async def test_a_full_log_rejects_commands_but_accepts_an_upgrade(node):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Manifest, "max_position", property(lambda manifest: manifest.position + 4))
        await loaded(node)
        async with opened(node, Upgraded, previous=Inflating) as journal:
            assert [await journal.call.add(item) for item in "abc"] == [1, 2, 3]
            assert await seconds_to_fail(node, zraft.Unavailable, journal.call.add("d")) == about(0)
            assert journal.version == 1
            await journal.upgrade()
            assert (journal.version, (await published(node)).version) == (2, 2)
            assert await journal.call.add("d") == 5


@in_virtual_time
async def test_concurrent_upgrades_migrate_once_and_commands_continue(node):
    await loaded(node)
    async with opened(node, Upgraded, previous=Inflating) as one, opened(node, Upgraded, previous=Inflating) as other:
        await one.call.add("a")
        await other.call.add("b")
        undo = before_writes_to(node, "live/log", lambda: asyncio.sleep(0.5))
        overtaken = asyncio.Task(other.call.add("c"))
        await asyncio.sleep(0.1)
        undo()
        await asyncio.gather(one.upgrade(), other.upgrade(), one.upgrade())
        assert await overtaken == 4
        position = one.position
        await one.upgrade()
        assert (await one.call.read(), one.position) == (["a", "b", "migrated", "c"], position)


# ---- following the log ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_trimmed", [False, True])
@in_virtual_time
async def test_a_replica_behind_the_history_applies_only_what_it_lacks(node, is_trimmed):
    applied = []

    class Observed(Journal):
        @command
        def add(self, item):
            applied.append(item)
            return super().add(item)

    async with opened(node, Observed) as journal:
        for item in "abc":
            await journal.call.add(item)
        await asyncio.sleep(0.1)
        node.holds_watches_below = node.store.machine.revision + 1
        await node.client.set("other", "")
        async with opened(node, Journal) as writer:
            for item in "de":
                await writer.call.add(item)
            if is_trimmed:
                await writer.checkpoint()
        await node.client.compact_history(await node.client.set("other", ""))
        node.holds_watches_below = 0
        await asyncio.sleep(1)
        assert await journal.call.read() == list("abcde")
        assert applied == list("abc" if is_trimmed else "abcde")


@pytest.mark.parametrize("damage", ["head deleted", "head rewritten", "entry added", "replaced"])
@in_virtual_time
async def test_a_replica_stops_if_its_keys_are_changed_behind_its_back(node, caplog, damage):
    async with opened(node) as journal:
        await journal.call.add("a")
        if damage == "head deleted":
            await node.client.delete("j/live/head")
        elif damage == "head rewritten":
            await node.client.set("j/live/head", await node.client.get("j/live/head"))
        elif damage == "entry added":
            await node.client.set("j/live/log/extra", Entry(-1, b"", []).encode())
        else:
            node.holds_watches = True
            await node.client.delete_prefix("j/")
            await loaded(node)
            await seconds_to_fail(node, ReplicaFailed, journal.call.read())
            node.holds_watches = False
        await asyncio.sleep(0.5)
        assert isinstance(journal.error, ReplicaFailed)
        assert len(logged(caplog, logging.ERROR)) == 1


@pytest.mark.parametrize("damage", ["replaced", "key deleted", "diverged"])
@in_virtual_time
async def test_a_replica_that_missed_a_change_of_the_object_writes_nothing(node, damage):
    async with opened(node) as journal:
        node.holds_watches = True
        if damage == "replaced":
            await node.client.delete_prefix("j/")
            await loaded(node)
        else:
            await (
                node.client.set("j/live/diverged", "1")
                if damage == "diverged"
                else node.client.delete("j/live/diverged")
            )
        revision = node.store.machine.revision
        await seconds_to_fail(node, Diverged if damage == "diverged" else ReplicaFailed, journal.call.add("a"))
        assert node.store.machine.revision == revision


@in_virtual_time
async def test_a_replica_stops_if_the_cluster_is_replaced(node):
    async def replaced(*_):
        raise zraft.Compacted(1, "another")

    async with opened(node) as journal:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(zraft.AsyncWatch, "next_batch", replaced)
            await asyncio.sleep(2)
        assert isinstance(journal.error, ReplicaFailed)


@in_virtual_time
async def test_each_position_may_fail_locally_once(node, caplog):
    failed = set()

    class Fragile(Journal):
        @command
        def add(self, item):
            if item not in failed:
                failed.add(item)
                raise (SystemExit if item == "b" else MemoryError)
            return super().add(item)

    async with opened(node, Fragile) as journal:
        assert [await journal.call.add(item) for item in "abc"] == [1, 2, 3]
    assert len(logged(caplog, logging.WARNING)) == 3


@in_virtual_time
async def test_a_reloading_replica_answers_no_query(node):
    errors = [MemoryError]

    class Fragile(Journal):
        @command
        def add(self, item):
            super().add(item)
            if errors:
                node.is_down = True
                raise errors.pop()

    async with opened(node, Fragile) as journal:
        await seconds_to_fail(node, ResultLost, journal.call.add("a"))
        with pytest.raises(zraft.Unavailable):
            journal.stale.read()
        node.is_down = False
        await seconds_until(node, lambda: not journal.error)
        assert await journal.call.read() == ["a"]


@pytest.mark.parametrize(("share", "warnings"), [(0.99, 0), (1.01, 1)])
@in_virtual_time
async def test_a_slow_command_is_logged(node, caplog, share, warnings):
    class Slow(Journal):
        @command
        def work(self):
            node.block(share * follower.SLOW_SECONDS)

    async with opened(node, Slow) as journal:
        await asyncio.sleep(3)
        await journal.call.work()
    assert len(logged(caplog, logging.WARNING)) == warnings


@in_virtual_time
async def test_a_replica_that_detects_a_divergence_at_its_start_stops_the_others(node):
    class Different(Journal):
        @command
        def add(self, item):
            return "different"

    async with opened(node, Journal) as journal:
        for item in "ab":
            await journal.call.add(item)
        await seconds_to_fail(node, Diverged, opened(node, Different).start())
        await asyncio.sleep(0.1)
        await seconds_to_fail(node, Diverged, journal.call.add("c"))
    assert (await node.client.get_entry("j/live/diverged")).version == 2
    async with opened(node, Different, recover=True) as recovered:
        assert (recovered.stale.read(), await entries(node)) == ([], [])


@pytest.mark.parametrize("size", [0, 1, 5, 6, 7, 40])
@in_virtual_time
async def test_a_checkpoint_is_loaded_in_bounded_reads_and_verified(node, size):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loading, "READ_BYTES", 22)
        async with opened(node, chunk_bytes=7) as journal:
            await journal.call.add(Random(1).randbytes(size))
            await journal.checkpoint()
        counts = count_range_results(node)
        assert await loaded(node) == [Random(1).randbytes(size)]
        chunks = (await published(node)).chunks
        assert list(filter(None, counts)) == [min(3, chunks - first) for first in range(0, chunks, 3)]
        for damaged in (bytes(7), b"\xff" * 7, b"damaged"):
            await node.client.set("j/chunks/1/00000000", damaged)
            with pytest.raises(ReplicaFailed, match="backup"):
                await loaded(node)


# ---- checkpoints ---------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_automatic_checkpoints_keep_the_entries_of_one_more_interval(node):
    async with opened(node, checkpoint_every=3) as journal:
        for count in range(1, 11):
            await journal.call.add(count)
            await asyncio.sleep(0.1)
            position = count // 3 * 3
            assert (await published(node)).position == position
            assert len(await entries(node)) == len(await keys(node, "j/reserve/")) == count - max(0, position - 3)
            assert await node.client.get("j/claim") == b"0"


@in_virtual_time
async def test_a_checkpoint_without_new_entries_adds_none(node):
    async with opened(node) as journal, opened(node) as other:
        await journal.checkpoint()
        assert journal.position == 0
        await journal.call.add("a")
        await asyncio.gather(journal.checkpoint(), other.checkpoint())
        await asyncio.sleep(1)
        await other.checkpoint()
        assert (journal.position, (await published(node)).position, await entries(node)) == (2, 2, [])
        assert (await node.client.get_entry("j/live/manifest")).version == 2


@in_virtual_time
async def test_a_replica_that_missed_a_published_checkpoint_does_not_write_it_again(node):
    async with opened(node, checkpoint_every=2) as behind:
        await behind.call.add("a")
        await node.client.set("j/claim", "1")
        await behind.call.add("b")
        node.holds_watches_below = node.store.machine.revision + 1
        await node.client.set("j/claim", "0")
        async with opened(node):
            await asyncio.sleep(2 * TAKEOVER_SECONDS)
        assert (await node.client.get_entry("j/live/manifest")).version == 2
        assert await loaded(node) == ["a", "b"]


@in_virtual_time
async def test_a_lagging_replica_catches_up_and_publishes_only_its_latest_checkpoint(node):
    async with opened(node, checkpoint_every=1) as journal:
        await node.client.set("j/claim", "1")
        await journal.call.add("a")
        node.holds_watches = True
        await seconds_to_fail(node, ResultLost, journal.call.add("b"))
        await node.client.set("j/claim", "0")
        await asyncio.sleep(0.5)
        node.holds_watches = False
        await asyncio.sleep(0.5)
        assert ((await published(node)).position, (await node.client.get_entry("j/live/manifest")).version) == (2, 2)


@in_virtual_time
async def test_a_claim_is_taken_over_once_it_makes_no_progress(node):
    async with opened(node, checkpoint_every=1) as journal:
        for position in (1, 2):
            await node.client.set("j/claim", "1")
            await journal.call.add("a")
            for _ in range(2):
                await asyncio.sleep(TAKEOVER_SECONDS - 0.3)
                await node.client.set("j/claim", "1")
            await asyncio.sleep(TAKEOVER_SECONDS - 0.05)
            assert (await published(node)).position == position - 1
            await asyncio.sleep(2 * POLL_SECONDS + 0.15)
            assert (await published(node)).position == position


@in_virtual_time
async def test_a_writer_that_was_preempted_waits_twice_as_long_each_time(node):
    times = []

    async def preempt():
        times.append(node.now)
        await node.client.set("j/claim", "1")

    async with opened(node, checkpoint_every=1) as journal:
        undo = before_writes_to(node, "live/manifest", preempt)
        await journal.call.add("a")
        await seconds_until(node, lambda: len(times) == 4)
        undo()
        assert (await published(node)).position == 0
        pauses = [later - earlier for earlier, later in zip(times, times[1:], strict=False)]
        assert pauses == [pytest.approx(factor * TAKEOVER_SECONDS + 0.15, abs=0.15) for factor in (1, 2, 4)]


@in_virtual_time
async def test_a_failed_checkpoint_is_logged_once_and_retried(node, caplog):
    times = []

    async def fail():
        times.append(node.now)
        raise zraft.Unavailable("down")

    async with opened(node) as journal:
        await journal.call.add("a")
        undo = before_writes_to(node, "live/manifest", fail)
        seconds = await seconds_to_fail(node, zraft.OutcomeUnknown, journal.checkpoint())
        assert seconds == about(TIMEOUT_S + TAKEOVER_SECONDS)
        assert times[2] - times[1] == about(RETRY_SECONDS)
        assert (type(journal.error), len(logged(caplog, logging.WARNING))) == (zraft.Unavailable, 1)
        undo()
        await journal.checkpoint()
        await asyncio.sleep(0.1)
        assert (journal.error, journal.position, await entries(node)) == (None, 2, [])


@in_virtual_time
async def test_a_trim_that_fails_after_the_checkpoint_is_retried(node):
    async def fail():
        if (await published(node)).position:
            undo()
            raise zraft.Unavailable("down")

    async with opened(node) as journal:
        await journal.call.add("a")
        undo = before_writes_to(node, "live/log", fail)
        await node.client.set_many({"j/live/request": b"", "j/live/head": await node.client.get("j/live/head")})
        await asyncio.sleep(RETRY_SECONDS / 2)
        assert len(await entries(node)) == 1
        await asyncio.sleep(RETRY_SECONDS)
        assert await entries(node) == []


@in_virtual_time
async def test_a_state_that_cannot_be_encoded_is_logged_once_for_each_attempt(node, caplog):
    async with opened(node, checkpoint_every=3) as journal:
        await journal.call.add_set()
        for item in "abcd":
            await journal.call.add(item)
        assert (type(journal.error), len(logged(caplog, logging.ERROR))) == (TypeError, 1)
        with pytest.raises(TypeError):
            await journal.checkpoint()
        await journal.call.drop(5)
        await journal.checkpoint()
        assert (journal.error, await entries(node)) == (None, [])


@in_virtual_time
async def test_a_read_only_replica_leaves_checkpoints_to_the_writers(node):
    attempts = []

    async def deny():
        attempts.append(node.now)
        raise zraft.PermissionDenied("read only")

    async with opened(node, checkpoint_every=1) as journal:
        before_writes_to(node, "j/claim", deny)
        await journal.call.add("a")
        await asyncio.sleep(5)
        assert (len(attempts), journal.error) == (1, None)


@pytest.mark.parametrize("size", [0, 512 * 1024])
@in_virtual_time
async def test_closing_waits_for_a_pending_checkpoint_in_proportion_to_its_size(node, size):
    journal = await opened(node, checkpoint_every=1).start()
    await asyncio.sleep(3)
    before_writes_to(node, "j/claim", raising(checkpoints.ClaimLost()))
    await journal.call.inflate(size)
    start = node.now
    await journal.close()
    assert node.now - start == about(TIMEOUT_S + TAKEOVER_SECONDS + size / 2**20)


@in_virtual_time
async def test_closing_gives_up_on_a_failing_checkpoint(node):
    async with opened(node, checkpoint_every=1) as journal:
        before_writes_to(node, "j/claim", raising(zraft.Unavailable("down")))
        await journal.call.add("a")
        start = node.now
    assert node.now - start < RETRY_SECONDS + 0.1


@pytest.mark.parametrize("limit", [0, 1, 3])
@in_virtual_time
async def test_trimming_halves_transactions_that_are_rejected_as_too_large(node, limit):
    async with opened(node) as journal:
        for item in range(7):
            await journal.call.add(item)
        send, sizes = node.client.txn, []

        async def txn(conditions, operations, **options):
            if "live/log" in repr(operations):
                sizes.append(len(operations))
                if len(operations) > limit:
                    raise zraft.InvalidRequest("too large")
            return await send(conditions, operations, **options)

        node.client.txn = txn
        if limit:
            await journal.checkpoint()
            assert await entries(node) == []
        else:
            await seconds_to_fail(node, zraft.InvalidRequest, journal.checkpoint())
        assert set(sizes) == {7, 4, 2, 1}


# ---- space ---------------------------------------------------------------------------------------------------------


async def slot_sizes(node):
    manifest = await published(node)
    return [len(await keys(node, f"j/chunks/{slot}/")) - manifest.chunks for slot in (manifest.slot, 1 - manifest.slot)]


@in_virtual_time
async def test_both_slots_follow_the_size_of_the_state(node):
    async with opened(node, chunk_bytes=100) as journal:
        for change in (4000, 1900, None, None, 300):
            await (journal.call.inflate(change) if change else journal.call.drop(1))
            await journal.checkpoint()
            await asyncio.sleep(0.2)
            assert await slot_sizes(node) in ([0, 1], [1, 1])
            assert {len(each.value) for each in await node.client.range("j/chunks/")} == {100}
            assert await loaded(node) == journal.stale.read()


@in_virtual_time
async def test_each_entry_reserves_its_size_and_a_margin(node):
    async with opened(node) as journal:
        await journal.call.add(bytes(3200))
        [entry], [placeholder] = await node.client.range("j/live/log/"), await node.client.range("j/reserve/")
        assert len(placeholder.value) - len(entry.value) == len(entry.value) // 32


@pytest.mark.parametrize(
    ("size", "count", "chunk_bytes", "replicas"),
    [(40_000, 6, 32768, 1), (40_000, 6, 32768, 3), (700_000, 1, 32768, 1), (9_000, 12, 20_000, 1)],
)
@in_virtual_time
async def test_a_full_store_is_trimmed_with_the_space_that_its_commands_reserved(
    node, size, count, chunk_bytes, replicas
):
    rng, items, machine = Random(1), [], node.store.machine
    async with AsyncExitStack() as stack:
        journals = [await stack.enter_async_context(opened(node, chunk_bytes=chunk_bytes)) for _ in range(replicas)]
        for _ in range(2):
            machine.set_quota(0)
            for _ in range(count):
                items.append(rng.randbytes(size))
                await rng.choice(journals).call.add(items[-1])
            await asyncio.sleep(0.3)
            machine.set_quota(FULL)
            for journal in journals:
                await seconds_to_fail(node, zraft.QuotaExceeded, journal.call.add("rejected"))
            await asyncio.sleep(RETRY_SECONDS / 2)
            assert await entries(node) == []
            assert await keys(node, "j/reserve/") in ([], [b"j/reserve/-"])
            assert [journal.error for journal in journals] == [None] * replicas
            assert min(await slot_sizes(node)) == 0
        assert await loaded(node) == items


@pytest.mark.parametrize("seed", range(10))
@in_virtual_time
async def test_an_exchange_turns_obsolete_keys_into_as_many_chunks_as_they_pay_for(node, seed):
    rng, machine = Random(seed), node.store.machine
    chunk_bytes, sizes = rng.choice([50, 700]), [rng.choice([0, 0, 300, 900]) for _ in range(rng.choice([3, 9]))]
    sizes = {0: [0] * 150, 1: [30_000]}.get(seed, sizes)
    chunk_bytes = {0: 39_000, 1: 700}.get(seed, chunk_bytes)
    async with opened(node) as journal:
        await node.client.delete_prefix("j/chunks/")
        for start in range(0, len(sizes), 100):
            await node.client.set_many(
                {f"j/reserve/{n}": bytes(size) for n, size in list(enumerate(sizes))[start:][:100]}
            )
        if seed % 2:
            await node.client.set("j/reserve/-", bytes(1234))
        space = sum(256 + len(each.key) + len(each.value) for each in await node.client.range("j/reserve/"))
        manifest = Manifest(1, chunk_bytes, 1, revision=machine.revision, size=50 * chunk_bytes)
        await node.client.set("j/reserve/later", bytes(5000))
        machine.set_quota(FULL)
        before = machine.store_bytes
        missing = await reserve.Reserve(journal._running().follower).allocate(manifest, [b"j/reserve/"])
        chunks = await keys(node, "j/chunks/")
        assert chunks == [b"j/chunks/0/%08d" % number for number in range(50 - missing)]
        assert set(await keys(node, "j/reserve/")) - {b"j/reserve/-"} == {b"j/reserve/later"}
        # Less than one key's overhead cannot be carried from one transaction to the next.
        lost = before - machine.store_bytes
        assert 0 <= lost < 267 * max(1, len(chunks))
        assert len(chunks) == (space - lost) // (256 + 19 + chunk_bytes)


@pytest.mark.parametrize("continues", [False, True])
@in_virtual_time
async def test_a_state_that_fits_only_once_replaces_the_entries_that_it_covers(node, continues):
    async def fill():
        undo()
        if continues:
            await journal.call.add("late")
        node.store.machine.set_quota(FULL)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(checkpoints, "PUBLISH_DELETES", 5)
        patch.setattr(checkpoints, "DELETE_KEYS", 2)
        async with opened(node, chunk_bytes=2000, checkpoint_every=13) as journal:
            undo = before_writes_to(node, "j/claim", fill)
            await journal.call.inflate(60_000 if continues else 70_000)
            for size in [0, 0] + [0, 10_000] * 5:
                await journal.call.ignore(bytes(size))
            await asyncio.sleep(0.5)
            assert (journal.error, (await published(node)).position) == (None, 13)
            assert [len(entry.calls[0]) < 100 for entry in await entries(node)] == [True] * (9 if continues else 0)
        assert await loaded(node) == ([bytes(60_000), "late"] if continues else [bytes(70_000)])


@pytest.mark.parametrize(("size", "chunk_bytes"), [(100_000, 32768), (20_000, 100), (2_000_000, 32768)])
@in_virtual_time
async def test_a_state_that_cannot_fit_is_reported_until_there_is_room(node, size, chunk_bytes):
    async with opened(node, chunk_bytes=chunk_bytes) as journal:
        await journal.call.inflate(size)
        node.store.machine.set_quota(FULL)
        await seconds_to_fail(node, zraft.QuotaExceeded, journal.call.add("a"))
        await asyncio.sleep(0.5)
        assert isinstance(journal.error, zraft.QuotaExceeded) and "two copies" in str(journal.error)
        node.store.machine.set_quota(0)
        await journal.call.drop(1)
        await journal.checkpoint()
        await asyncio.sleep(0.2)
        assert (journal.error, await entries(node), await loaded(node)) == (None, [], [])


@pytest.mark.parametrize(("chunk_bytes", "chunks"), [(300, 120), (128 * 1024, 12)])
@pytest.mark.parametrize("over", [-1, 0, 1])
@in_virtual_time
async def test_the_last_resort_writes_at_most_120_chunks_and_1536_kib(node, chunk_bytes, chunks, over):
    async with opened(node, chunk_bytes=chunk_bytes) as journal:
        size = (1 + chunks + over) * chunk_bytes
        await node.client.set_many({f"j/chunks/0/{n:08d}": bytes(size // 2 + 20_000) for n in range(2)})
        await journal.call.inflate(size - 100)
        node.store.machine.set_quota(FULL)
        await seconds_to_fail(node, zraft.QuotaExceeded, journal.call.add("a"))
        await asyncio.sleep(0.5)
        assert (await published(node)).position == (2 if over <= 0 else 0)


@in_virtual_time
async def test_a_large_checkpoint_is_read_in_requests_of_1_mib(node):
    async with opened(node, chunk_bytes=128 * 1024) as journal:
        await journal.call.inflate(1200 * 1024)
        await journal.checkpoint()
    counts = count_range_results(node)
    assert await loaded(node) == [bytes(1200 * 1024)]
    assert list(filter(None, counts)) == [8, 2]
