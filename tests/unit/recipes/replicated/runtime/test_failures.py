"""Commands that raise errors which may be local, such as `OSError`: who decides, and what the other replicas do."""

import asyncio
import errno
import logging

import pytest

import zraft
from tests.sampling import sampled
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import (
    before_writes_to,
    crash,
    entries,
    logged,
    opened,
    published,
    raising,
    seconds_to_fail,
    seconds_until,
    store_no_checksums,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from tests.wording import facts
from zraft.recipes import Diverged, ReplicaFailed, ResultLost, command
from zraft.recipes.replicated.machine.basic_values import pack
from zraft.recipes.replicated.machine.records import CommandEntry
from zraft.recipes.replicated.runtime.failures import CALLER_SECONDS, GIVE_UP_SECONDS, WITNESS_SECONDS
from zraft.txn import put

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]

ERRORS = {
    "overflow": lambda: OSError(errno.EOVERFLOW, "too large"),
    "recursion": RecursionError,
    "memory": MemoryError,
    "file": lambda: OSError(errno.ENOENT, "missing"),
    "import": ImportError,
    "exit": SystemExit,
}


def release(*failing):
    """Return a class whose `add` fails for these items. All such classes have the same code id."""

    class Fragile(Journal):
        @command
        def add(self, item):
            self.items.append(item)
            if item in failing:
                raise ERRORS[item]()
            return len(self.items)

    return Fragile


EVERYWHERE, NOWHERE = release(*ERRORS), release()


async def append(node, call, name="left"):
    """Append a call as a process that then dies."""
    writes = [put(f"j/live/log/{name}", CommandEntry(-1, b"", [call]).encode()), put("j/live/head")]
    await node.client.txn([], writes)


def add(item):
    return pack(["add", [item], {}])


async def failure_of(call):
    try:
        return await call
    except (Exception, SystemExit) as error:
        return type(error)


@pytest.mark.parametrize("item", sampled(ERRORS, every=3))
@in_virtual_time
async def test_an_error_that_repeats_everywhere_is_the_result_and_has_no_effect(node, caplog, item):
    async with opened(node, EVERYWHERE) as caller, opened(node, EVERYWHERE) as other:
        for length in (1, 3):
            start = node.now
            calls = [caller.call.add("before"), caller.call.add(item), caller.call.add("after")]
            assert await asyncio.gather(*map(failure_of, calls)) == [length, type(ERRORS[item]()), length + 1]
            assert CALLER_SECONDS < node.now - start < CALLER_SECONDS + 0.3
        async with opened(node, NOWHERE) as late:
            assert late.stale.read() == await other.call.read() == ["before", "after"] * 2
        assert (caller.error, other.error, caller._running().reader.errors) == (None, None, {})
    [first, _] = logged(caplog, logging.ERROR)
    assert "Fragile.add at position 1" in first.getMessage()


@in_virtual_time
async def test_a_replay_skips_the_call_before_any_checkpoint_covers_it(node):
    async with opened(node, EVERYWHERE) as caller:
        before_writes_to(node, "live/manifest", raising(zraft.Unavailable("down")))
        assert await failure_of(caller.call.add("overflow")) is OSError
        await caller.call.add("a")
        async with opened(node, NOWHERE) as late:
            assert (late.stale.read(), (await published(node)).position) == (["a"], 0)


@in_virtual_time
async def test_during_the_decision_stale_queries_work_and_commands_wait(node):
    async with opened(node, EVERYWHERE) as caller, opened(node, EVERYWHERE) as other:
        await caller.call.add("a")
        failing = asyncio.Task(failure_of(caller.call.add("overflow")))
        await asyncio.sleep(CALLER_SECONDS / 2)
        waiting = asyncio.Task(other.call.add("b"))
        await asyncio.sleep(0.1)
        assert (caller.stale.read(), other.stale.read(), len(await entries(node))) == (["a"], ["a"], 2)
        assert [await failing, await waiting] == [OSError, 2]


@in_virtual_time
async def test_many_bad_calls_are_decided_at_once(node):
    async with opened(node, EVERYWHERE) as first, opened(node, EVERYWHERE) as second:
        start = node.now
        calls = [each.call.add(item) for each in (first, second) for item in ["overflow", "a"] * 100]
        results = await asyncio.gather(*map(failure_of, calls))
        assert (results[::2], sorted(results[1::2])) == ([OSError] * 200, list(range(1, 201)))
        assert node.now - start < CALLER_SECONDS + 0.4


@pytest.mark.parametrize("is_callers", [True, False])
@in_virtual_time
async def test_a_local_failure_is_not_recorded_and_its_replica_continues_from_a_checkpoint(node, is_callers):
    async with opened(node, release("overflow")) as broken, opened(node, NOWHERE) as healthy:
        result = await failure_of((broken if is_callers else healthy).call.add("overflow"))
        assert result == (ResultLost if is_callers else 1)
        assert await broken.call.add("a") == 2
        assert await healthy.call.read() == ["overflow", "a"]
    assert not any(entry.is_extended for entry in await entries(node))


@pytest.mark.parametrize("sign", ["checksum", "later entry"])
@pytest.mark.parametrize("recover", sampled([False, True], [True]))
@in_virtual_time
async def test_an_acknowledged_command_is_never_skipped(node, sign, recover):
    healthy = await opened(node, NOWHERE).start()
    await healthy.call.add("overflow")
    if sign == "checksum":
        await healthy.close()
    else:
        await healthy.call.drop(0)
        await crash(healthy)
    with pytest.raises(ReplicaFailed, match=facts("Fragile.add ... position 1 ... too large")):
        await opened(node, EVERYWHERE, recover=recover).start()
    async with opened(node, NOWHERE) as late:
        assert late.stale.read() == ["overflow"]


@in_virtual_time
async def test_a_replica_does_not_skip_what_it_has_applied_before(node):
    failing = []

    class Fickle(Journal):
        @command
        def add(self, item):
            if failing:
                raise RecursionError
            return super().add(item)

    async with opened(node, Fickle) as journal:
        await append(node, add("a"))
        await asyncio.sleep(0.1)
        failing.append(True)
        await append(node, add("b"), "next")
        assert await seconds_until(node, lambda: journal.error) > GIVE_UP_SECONDS
    assert not any(entry.skips for entry in await entries(node))


@pytest.mark.parametrize(
    ("item", "needs"),
    sampled(
        [("overflow", None), ("recursion", None), ("memory", "recover"), ("file", "recover"), ("import", "a fix")],
        every=2,
    ),
)
@in_virtual_time
async def test_without_its_caller_only_an_error_that_arguments_cause_is_recorded(node, item, needs):
    async with opened(node, EVERYWHERE) as journal:
        await append(node, add(item))
        await asyncio.sleep(WITNESS_SECONDS - 0.1)
        assert journal.position == 0
        await asyncio.sleep(GIVE_UP_SECONDS)
        assert type(journal.error) is (ReplicaFailed if needs else type(None))
    if needs == "a fix":
        await seconds_to_fail(node, ReplicaFailed, opened(node, EVERYWHERE, recover=True).start())
        return
    async with opened(node, EVERYWHERE, recover=bool(needs)) as journal:
        assert await journal.call.add("a") == 1


@in_virtual_time
async def test_other_code_does_not_decide(node):
    class Canary(Journal):
        @command
        def add(self, item):
            raise RecursionError

    journal = await opened(node, Journal).start()
    await journal.call.add("a")
    await crash(journal)
    await seconds_to_fail(node, ReplicaFailed, opened(node, Canary).start())
    assert (await opened(node, Journal).start()).stale.read() == ["a"]


@in_virtual_time
async def test_a_stored_call_that_cannot_be_decoded_is_skipped(node):
    await (await opened(node, Journal).start()).close()
    await append(node, b"\x93\xa3add" + b"\x91" * 2000 + b"\x90\x80")
    async with opened(node, Journal) as journal:
        assert await journal.call.add("a") == 1


@pytest.mark.parametrize("has_acknowledged", [False, True])
@in_virtual_time
async def test_a_replica_that_succeeded_too_late_follows_the_decision_or_stops_all(node, has_acknowledged):
    async with opened(node, EVERYWHERE) as caller, opened(node, NOWHERE) as slow:
        await asyncio.gather(caller.call.drop(0), slow.call.drop(0))
        await asyncio.sleep(1)
        slow._running().checkpointer._step = raising(zraft.Unavailable("too slow"))
        store_no_checksums(slow)
        calls = [caller.call.add("overflow"), *([slow.call.add("a")] if has_acknowledged else [])]
        results = await asyncio.gather(*map(failure_of, calls))
        await asyncio.sleep(0.5)
        if has_acknowledged:
            assert (results[1], type(slow.error), type(caller.error)) == (2, Diverged, Diverged)
        else:
            assert (results, await slow.call.add("a"), await caller.call.read()) == ([OSError], 1, ["a"])


@in_virtual_time
async def test_the_hash_of_a_replica_that_missed_the_decision_is_ignored(node):
    async with opened(node, EVERYWHERE) as caller:
        assert await failure_of(caller.call.add("overflow")) is OSError
        stale = CommandEntry(1, b"with the call", [add("a")]).encode()
        await node.client.txn([], [put("j/live/log/late", stale), put("j/live/head")])
        assert await caller.call.read() == ["a"]


@in_virtual_time
async def test_a_decision_fences_a_checkpoint_that_includes_the_call(node):
    async with opened(node, EVERYWHERE) as caller, opened(node, NOWHERE) as slow:

        async def delay():
            undo()
            await asyncio.sleep(2 * CALLER_SECONDS)

        undo = before_writes_to(node, "j/claim", delay)
        assert await failure_of(caller.call.add("overflow")) is OSError
        await crash(caller)
        await asyncio.sleep(2 * WITNESS_SECONDS)
        assert slow.stale.read() == (await opened(node, NOWHERE).start()).stale.read() == []


@pytest.mark.parametrize("error", [RecursionError, MemoryError])
@in_virtual_time
async def test_a_checkpoint_that_fails_everywhere_does_not_stop_the_object(node, error):
    class Deep(Journal):
        def snapshot(self):
            if "deep" in self.items:
                raise error
            return self.items

        restore = classmethod(lambda cls, data: cls(data))

    async with opened(node, Deep, checkpoint_every=1) as journal:
        assert await journal.call.add("deep") == 1
        assert isinstance(journal.error, TypeError)
        await journal.call.drop(1)
        await journal.checkpoint()
        assert journal.error is None


def has_decision(found):
    return any(entry.skips for entry in found)


@in_virtual_time
async def test_a_checkpoint_that_makes_progress_delays_the_decision(node):
    async with opened(node, EVERYWHERE) as caller:
        failing = asyncio.Task(failure_of(caller.call.add("overflow")))
        for _ in range(3):
            await node.client.set("j/claim", "1")
            await asyncio.sleep(WITNESS_SECONDS - 0.2)
            assert not has_decision(await entries(node))
        assert await seconds_until(node, lambda: caller.position) < 0.4
        await failing


@in_virtual_time
async def test_a_checkpoint_that_starts_during_the_decision_prevents_it(node):
    async with opened(node, EVERYWHERE) as caller:

        async def claim():
            undo()
            await node.client.set("j/claim", "1")

        undo = before_writes_to(node, "j/claim", claim)
        await failure_of(caller.call.add("overflow"))
        assert await node.client.get("j/claim") == b"1" and not has_decision(await entries(node))


@in_virtual_time
async def test_a_slow_replay_gives_the_other_replicas_more_time(node):
    class Slow(EVERYWHERE):
        @command
        def work(self):
            node.block(0.2)

    async with opened(node, Slow) as caller:
        await caller.call.work()
        start = node.now
        assert await failure_of(caller.call.add("overflow")) in (OSError, ResultLost)
        # One reload, then two trial replays and a replay, whose time is granted again.
        assert node.now - start > 0.2 + 2 * 0.6 + CALLER_SECONDS


@in_virtual_time
async def test_a_later_call_that_fails_only_once_is_not_skipped(node):
    attempts = []

    class Flaky(EVERYWHERE):
        @command
        def flaky(self):
            attempts.append(None)
            if len(attempts) == 2:
                raise MemoryError
            return "applied"

    async with opened(node, Flaky) as caller:
        calls = [caller.call.add("overflow"), caller.call.flaky()]
        assert await asyncio.gather(*map(failure_of, calls)) == [OSError, "applied"]


@in_virtual_time
async def test_a_call_that_fails_only_in_the_replica_itself_is_decided(node):
    """A `RecursionError` can depend on one frame more or less."""
    attempts = []

    class Borderline(Journal):
        @command
        def add(self, item):
            attempts.append(None)
            if len(attempts) not in (3, 4):
                raise RecursionError

    async with opened(node, Borderline) as caller:
        assert await failure_of(caller.call.add("a")) is RecursionError


@in_virtual_time
async def test_what_an_overruled_replica_has_applied_no_longer_counts_as_success(node):
    async with opened(node, EVERYWHERE) as caller, opened(node, NOWHERE) as slow:
        slow._running().checkpointer._step = raising(zraft.Unavailable("too slow"))
        failing = asyncio.Task(failure_of(caller.call.add("overflow")))
        await asyncio.sleep(0.1)
        verification = slow._running().reader.verification
        assert verification.applied == 2
        slow._running().reader.load = lambda verify: raising(zraft.Unavailable("down"))()
        await failing
        await asyncio.sleep(0.1)
        assert verification.applied == 0


@in_virtual_time
async def test_the_checkpoint_before_a_decision_is_still_verified(node):
    class Edited(EVERYWHERE):
        @command
        def drop(self, number):
            self.items.append("edited")

    async with opened(node, EVERYWHERE) as caller:
        await caller.call.drop(0)
        undo = before_writes_to(node, "live/manifest", lambda: asyncio.sleep(0.2))
        store_no_checksums(caller)
        assert await failure_of(caller.call.add("overflow")) is OSError
        undo()
        await seconds_to_fail(node, Diverged, opened(node, Edited).start())


@pytest.mark.parametrize("is_before_the_decision", [True, False])
@in_virtual_time
async def test_a_mark_that_includes_a_call_and_the_decision_to_skip_it_exclude_each_other(node, is_before_the_decision):
    async def store_mark():
        undo()
        await node.client.txn([], mark)

    async with opened(node, EVERYWHERE) as caller, opened(node, NOWHERE) as slow:
        slow._running().checkpointer._step = raising(zraft.Unavailable("too slow"))
        store_no_checksums(slow)
        await slow.call.drop(0)
        failing = asyncio.Task(failure_of(caller.call.add("overflow")))
        await asyncio.sleep(0.05)
        await node.client.set("j/live/probe", "")
        await asyncio.sleep(0.05)
        mark = slow._running()._checksums.attachments()
        undo = before_writes_to(node, "j/claim", store_mark if is_before_the_decision else lambda: asyncio.sleep(0))
        await failing
        await store_mark()
        await crash(slow), await crash(caller)
    async with opened(node, NOWHERE) as late:
        assert late.stale.read() == ["overflow"] * is_before_the_decision
