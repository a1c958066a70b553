"""Checkpoints in virtual time: takeovers, retries, trimming, and the space that they use."""

import asyncio
import logging
from contextlib import AsyncExitStack
from random import Random

import pytest

import zraft
from tests.sampling import sampled
from tests.unit.recipes.replicated.scene import (
    FULL,
    about,
    before_writes_to,
    count_range_results,
    entries,
    keys,
    loaded,
    logged,
    opened,
    published,
    raising,
    seconds_to_fail,
    seconds_until,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import ResultLost
from zraft.recipes.replicated.machine.records import Manifest
from zraft.recipes.replicated.runtime import checkpoints, reserve
from zraft.recipes.replicated.runtime.checkpoints import POLL_SECONDS, RETRY_SECONDS, TAKEOVER_SECONDS
from zraft.sim.workloads.programs import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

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
        undo = before_writes_to(node, "j/claim", raising(zraft.Unavailable("down")))
        await journal.call.add("a")
        await seconds_until(node, lambda: journal.error)
        undo()
        node.holds_watches = True
        await seconds_to_fail(node, ResultLost, journal.call.add("b"))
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
        assert seconds == about(TIMEOUT_SECONDS + TAKEOVER_SECONDS)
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
        await node.client.txn([], [zraft.txn.put("j/live/request", b""), zraft.txn.put("j/live/head")])
        await asyncio.sleep(RETRY_SECONDS / 2)
        assert len(await entries(node)) == 1
        await asyncio.sleep(RETRY_SECONDS)
        assert await entries(node) == []


@in_virtual_time
async def test_a_state_that_cannot_be_encoded_is_logged_once_for_each_attempt(node, caplog):
    async with opened(node, checkpoint_every=3) as journal:
        await journal.call.add_unsupported()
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
    assert node.now - start == about(TIMEOUT_SECONDS + TAKEOVER_SECONDS + size / 2**20)


@in_virtual_time
async def test_closing_gives_up_on_a_failing_checkpoint(node):
    async with opened(node, checkpoint_every=1) as journal:
        before_writes_to(node, "j/claim", raising(zraft.Unavailable("down")))
        await journal.call.add("a")
        start = node.now
    assert node.now - start < RETRY_SECONDS + 0.1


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
    sampled([(40_000, 6, 32768, 1), (40_000, 6, 32768, 3), (700_000, 1, 32768, 1), (9_000, 12, 20_000, 1)], every=3),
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


@pytest.mark.parametrize("seed", sampled(range(10), every=3))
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
        overhead = 256 + len(node.client.namespace_prefix)
        space = sum(overhead + len(each.key) + len(each.value) for each in await node.client.range("j/reserve/"))
        manifest = Manifest(1, chunk_bytes, 1, revision=machine.revision, size=50 * chunk_bytes)
        await node.client.set("j/reserve/later", bytes(5000))
        machine.set_quota(FULL)
        before = machine.store_bytes
        missing = await reserve.Reserve(
            journal._running()._client, journal._running()._keys, journal._running().reader
        ).allocate(manifest, [b"j/reserve/"])
        chunks = await keys(node, "j/chunks/")
        assert chunks == [b"j/chunks/0/%08d" % number for number in range(50 - missing)]
        assert set(await keys(node, "j/reserve/")) - {b"j/reserve/-"} == {b"j/reserve/later"}
        # Less than one key's overhead cannot be carried from one transaction to the next.
        lost = before - machine.store_bytes
        assert 0 <= lost < (overhead + 11) * max(1, len(chunks))
        assert len(chunks) == (space - lost) // (overhead + 19 + chunk_bytes)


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
        assert isinstance(journal.error, zraft.QuotaExceeded) and f" {size // 1000}0" in str(journal.error), (
            "the state's size"
        )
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
