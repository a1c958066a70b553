"""Replicated objects in virtual time: opening and closing, batching, timeouts and outages."""

import asyncio
import logging
from dataclasses import make_dataclass
from random import Random

import pytest

import zraft
from tests.sampling import sampled
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import (
    Inflating,
    Upgraded,
    about,
    before_writes_to,
    count_range_results,
    entries,
    loaded,
    logged,
    opened,
    published,
    raising,
    seconds_to_fail,
    seconds_until,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Diverged, ReplicaFailed, ResultLost, command
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.records import CommandEntry, Manifest
from zraft.recipes.replicated.runtime import engine, lifecycle, log_reader
from zraft.recipes.replicated.runtime.appender import GRACE_SECONDS
from zraft.recipes.replicated.store import loading
from zraft.recipes.waiting import SILENCE_SECONDS
from zraft.sim.workloads.programs import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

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
async def test_the_previous_class_must_be_older_and_lose_no_field(node):
    third = type("Third", (Upgraded,), {"version": 3})
    empty = make_dataclass("Empty", [], namespace={"version": 2})
    for cls, previous in ((Upgraded, Upgraded), (Upgraded, third), (empty, Journal)):
        with pytest.raises(TypeError, match="migrate"):
            opened(node, cls, previous=previous)


def test_the_default_options_of_a_blocking_replica(client):
    with zraft.recipes.Replicated(client, "j", Journal) as journal:
        assert next(journal.changes()) == 0
        assert Manifest.decode(client.get("j/live/manifest"))[:3] == (1000, 32768, 1)
        client.set("j/live/diverged", "1")
    with pytest.raises(Diverged):
        zraft.recipes.Replicated(client, "j", Journal)


@pytest.mark.usefixtures("replayed_log")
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


@pytest.mark.usefixtures("replayed_log")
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
        await journal.call.add_unsupported()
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
        assert await seconds_to_fail(node, zraft.Unavailable, journal.call.add("first")) == about(TIMEOUT_SECONDS)
        node.is_down = False
        await asyncio.sleep(3)
        assert await journal.call.add("a") == 1
        undo = before_writes_to(node, "live/log", lambda: asyncio.sleep(5))
        slow = asyncio.Task(seconds_to_fail(node, zraft.OutcomeUnknown, journal.call.add("slow")))
        await asyncio.sleep(0.1)
        undo()
        queued = await seconds_to_fail(node, zraft.Unavailable, journal.call.add("queued"))
        assert [await slow, queued] == [about(TIMEOUT_SECONDS + GRACE_SECONDS)] * 2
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
        assert [await first, node.now - start] == [about(TIMEOUT_SECONDS)] * 2


@in_virtual_time
async def test_a_replica_that_gets_no_changes_reports_its_lag_and_then_an_outage(node):
    async with opened(node) as journal:
        for item in "abc":
            await journal.call.add(item)
        assert (journal.lag, journal.error) == (0, None)
        node.holds_watches = True
        start = node.now
        for item in "de":
            assert await seconds_to_fail(node, ResultLost, journal.call.add(item)) == about(
                TIMEOUT_SECONDS + GRACE_SECONDS
            )
        assert await seconds_to_fail(node, zraft.Unavailable, journal.call.read()) == about(TIMEOUT_SECONDS)
        assert (journal.position, journal.lag, journal.stale.read()) == (3, 2, list("abc"))
        await seconds_until(node, lambda: journal.error)
        assert isinstance(journal.error, zraft.Unavailable) and node.now - start < max(SILENCE_SECONDS, 6.5) + 0.2
        node.holds_watches = False
        assert await seconds_until(node, lambda: not journal.error) < lifecycle.RETRY_SECONDS + 0.1
        assert (journal.lag, journal.stale.read()) == (0, list("abcde"))


@in_virtual_time
async def test_a_late_result_reaches_its_caller_although_other_entries_were_sent_since(node):
    async with opened(node) as journal:
        await asyncio.sleep(7)
        node.holds_watches, calls = True, []
        for pause in (0.5, 0.5, TIMEOUT_SECONDS - 0.9, 0.05):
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
        await asyncio.sleep(TIMEOUT_SECONDS + GRACE_SECONDS + 0.1)
        await journal.call.add("b")
        assert journal._running().reader.outcomes == {}


@pytest.mark.parametrize(("delay", "outcome"), [(1, int), (1.5, ResultLost)])
@pytest.mark.usefixtures("replayed_log")
@in_virtual_time
async def test_closing_fails_queued_commands_and_reports_a_committed_one(node, monkeypatch, delay, outcome):
    monkeypatch.setattr(engine, "CHECKSUM_SECONDS", 1)
    journal = await opened(node).start()
    await journal.call.add("a")
    before_writes_to(node, "live/log", lambda: asyncio.sleep(delay))
    sent, start = asyncio.gather(journal.call.add("sent"), return_exceptions=True), node.now
    await asyncio.sleep(0.1)
    queued = asyncio.Task(seconds_to_fail(node, zraft.Closed, journal.call.add("queued")))
    await asyncio.sleep(0.1)
    await journal.close()
    assert (type((await sent)[0]), node.now - start, await queued) == (outcome, about(delay), about(0.1))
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
@pytest.mark.usefixtures("replayed_log")
@in_virtual_time
async def test_a_replica_behind_the_history_applies_only_what_it_lacks(node, is_trimmed, monkeypatch):
    monkeypatch.setattr("zraft.statemachine.history.SAVED_WEIGHT", 0)  # an open watch would get the newest changes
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
            await node.client.set("j/live/log/extra", CommandEntry(-1, b"", []).encode())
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
            node.block(share * log_reader.SLOW_SECONDS)

    async with opened(node, Slow) as journal:
        await asyncio.sleep(3)
        await journal.call.work()
    assert len(logged(caplog, logging.WARNING)) == warnings


@pytest.mark.usefixtures("replayed_log")
@in_virtual_time
async def test_a_replica_that_detects_a_divergence_at_its_start_fails_alone(node):
    class Different(Journal):
        @command
        def add(self, item):
            return "different"

    async with opened(node, Journal) as journal:
        for item in "ab":
            await journal.call.add(item)
        await seconds_to_fail(node, Diverged, opened(node, Different).start())
        await asyncio.sleep(0.1)
        assert await journal.call.add("c") == 3
    assert (await node.client.get_entry("j/live/diverged")).version == 1
    async with opened(node, Different, recover=True) as recovered:
        assert (recovered.stale.read(), await entries(node)) == ([], [])


@pytest.mark.parametrize("size", sampled([0, 1, 5, 6, 7, 40], every=2))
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
