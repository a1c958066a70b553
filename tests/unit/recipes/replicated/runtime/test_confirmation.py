"""A replica serves only a confirmed state. These edits are invisible to code ids, so only states can reveal them."""

import asyncio
import logging

import pytest

import zraft
from tests.unit.recipes.replicated.priced_shop import (
    Refactored,
    load,
    marked,
    replica_of,
    saved,
    shop,
    stop_marking,
    total,
)
from tests.unit.recipes.replicated.scene import (
    before_writes_to,
    busy,
    crash,
    delay_checkpoints,
    freeze,
    logged,
    opened,
    published,
    raising,
    seconds_to_fail,
    seconds_until,
    store_no_checksums,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Diverged, VersionMismatch
from zraft.recipes.replicated.runtime.checksums import BUSY_PER_CHECKSUM_SECONDS, PROBE_SECONDS
from zraft.recipes.replicated.runtime.confirmation import PROOF_SECONDS, REQUEST_SECONDS, SILENCE_SECONDS
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import locate

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]


# ---- opening beside running replicas -------------------------------------------------------------------------------


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("is_read_only", [False, True])
@in_virtual_time
async def test_an_edit_with_the_same_id_is_refused_beside_a_busy_object(node, has_snapshot, is_read_only):
    async with opened(node, shop(10, has_snapshot)) as old, busy(old.call.visit):
        await old.call.buy()
        assert (
            await seconds_to_fail(node, Diverged, total(node, shop(20, has_snapshot), is_read_only)) < REQUEST_SECONDS
        )
        assert await total(node, shop(10, has_snapshot), is_read_only) == 10
        assert (old.error, (await published(node)).position) == (None, 0)


@pytest.mark.parametrize("pause", [0.05, 60], ids=["busy", "idle"])
@pytest.mark.parametrize("openings", [1, 3])
@in_virtual_time
async def test_openings_cost_a_replica_with_a_large_state_one_checksum(node, pause, openings):
    encodings = []
    async with opened(node, shop(10, True, lambda: encodings.append(node.block(0.4)))) as old:
        old._running().reader.checksum()
        await old.call.buy()
        encodings.clear()
        async with busy(old.call.visit, pause):
            cls = shop(10, True, lambda: node.block(0.4))
            assert await asyncio.gather(*(total(node, cls) for _ in range(openings))) == [10] * openings
        assert (len(encodings), (await published(node)).position) == (1, 0)


@in_virtual_time
async def test_a_busy_replica_without_marks_confirms_with_a_checkpoint(node):
    async with opened(node, shop()) as old, busy(old.call.visit):
        stop_marking(old)
        await old.call.buy()
        assert await seconds_to_fail(node, Diverged, total(node, shop(20))) < 1
        assert (old.error, await total(node, shop())) == (None, 10)


@in_virtual_time
async def test_a_replica_that_has_only_watched_confirms_too(node):
    async with opened(node, shop()) as watcher:
        caller = await opened(node, shop()).start()
        await caller.call.buy()
        await crash(caller)
        assert await seconds_to_fail(node, Diverged, total(node, shop(20))) < SILENCE_SECONDS
        assert (watcher.error, await total(node, shop())) == (None, 10)


@in_virtual_time
async def test_an_opening_waits_for_a_replica_that_takes_over_a_checkpoint(node):
    async with opened(node, shop()):
        caller = await opened(node, shop()).start()
        await caller.call.buy()
        await node.client.set("j/claim", "1")
        await crash(caller)
        assert await seconds_to_fail(node, Diverged, total(node, shop(20))) > SILENCE_SECONDS


@pytest.mark.parametrize(("cls", "is_read_only"), [(shop(), False), (shop(), True), (Refactored, True)])
@in_virtual_time
async def test_a_busy_replica_that_confirms_nothing_does_not_block_an_opening(node, caplog, cls, is_read_only):
    before_writes_to(node, "j/claim", lambda: asyncio.sleep(60))
    async with busy((old := await opened(node, shop()).start()).call.visit, 0.08):
        stop_marking(old)
        await old.call.buy()
        await loading.request_checkpoint(node.client, await locate(node.client, b"j"))  # so that no other is written
        start = node.now
        new = await replica_of(node, cls, is_read_only).start()
        assert (new.stale.total(), node.now - start >= PROOF_SECONDS) == (10, True)
        assert ["unverified" in each.getMessage() for each in logged(caplog, logging.WARNING)] == [True]


@pytest.mark.parametrize("price", [10, 20])
@in_virtual_time
async def test_a_frozen_replica_does_not_block_an_opening_and_compares_when_it_wakes(node, price):
    async with opened(node, shop()) as old:
        await old.call.buy()
        wake = freeze(old)
        async with opened(node, shop(price)) as new:
            await asyncio.sleep(0.1)
            wake()
            await asyncio.sleep(0.1)
            assert {type(each.error) for each in (old, new)} == {type(None) if price == 10 else Diverged}


@in_virtual_time
async def test_an_opening_waits_for_a_slow_replica_that_has_published_an_earlier_checkpoint(node):
    async with opened(node, shop()) as watcher:
        delay_checkpoints(watcher, 1.2)
        caller = await opened(node, shop()).start()
        delay_checkpoints(caller, 60)
        await caller.call.visit()
        await loading.request_checkpoint(node.client, await locate(node.client, b"j"))
        await caller.call.buy()
        await crash(caller)
        assert await seconds_to_fail(node, Diverged, total(node, shop(20))) > SILENCE_SECONDS
        assert watcher.error is None


@in_virtual_time
async def test_a_reader_of_a_large_state_waits_for_the_next_mark(node):
    async with opened(node, shop(10, True)) as old, busy(old.call.visit, 0.08):
        old._running().reader.checksum_seconds = 0.15
        await old.call.buy()
        reader = total(node, shop(20, True, lambda: node.block(0.15)), is_read_only=True)
        assert await seconds_to_fail(node, Diverged, reader) > PROOF_SECONDS + 1


@pytest.mark.parametrize("saved_calls", [1, 5])
@in_virtual_time
async def test_an_object_that_is_restored_during_an_opening_is_confirmed_again(node, saved_calls):
    async with opened(node, shop()) as old:
        for _ in range(saved_calls):
            await old.call.buy()
    dump = await saved(node)
    await node.client.delete_prefix("j/")
    await crash_together(node, Refactored, Refactored)
    opening = asyncio.Task(total(node, shop()))
    await asyncio.sleep(0.1)
    await load(node, dump)
    assert (await seconds_until(node, opening.done) < 1, opening.result()) == (True, 10 * saved_calls)


@in_virtual_time
async def test_a_restored_replica_does_not_reuse_its_checksum_of_the_same_position(node):
    async with opened(node, shop()) as old:
        await old.call.buy()
    dump = await saved(node)
    await node.client.delete_prefix("j/")
    async with opened(node, shop()) as replica:
        await replica.call.visit()
        await asyncio.sleep(0.2)
        await load(node, dump)
        await asyncio.sleep(0.2)
        assert await replica.call.total() == 10


# ---- running replicas ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("checkpoint_every", [1, 1000])
@in_virtual_time
async def test_an_edit_that_had_nothing_to_replay_fails_alone(node, checkpoint_every):
    canary = await opened(node, shop(20), checkpoint_every=checkpoint_every).start()
    async with opened(node, shop()) as old, busy(old.call.visit):
        delay_checkpoints(old, 0.1)
        await old.call.buy()
        assert await seconds_until(node, lambda: canary.error) < 2 * PROBE_SECONDS
        assert (type(canary.error), await old.call.total(), await total(node, shop())) == (Diverged, 10, 10)


@in_virtual_time
async def test_a_quiet_checksum_is_compared_although_the_id_is_the_same(node):
    async with opened(node, shop()) as old, opened(node, shop(20)) as canary:
        await canary.call.visit()
        await asyncio.sleep(0.5)
        await old.call.buy()
        await asyncio.sleep(0.5)
        assert (type(canary.error), await old.call.total()) == (Diverged, 10)


@in_virtual_time
async def test_a_closing_replica_records_its_commands_in_a_busy_log(node):
    old = await opened(node, shop()).start()
    async with opened(node, shop(20)) as new, busy(new.call.visit):
        stop_marking(new)
        await old.call.buy()
        undo = before_writes_to(node, "live/checksum", new.call.visit)
        await old.close()
        undo()
        await asyncio.sleep(0.05)
        assert type(new.error) is Diverged


@in_virtual_time
async def test_closing_beside_other_callers_leaves_no_command_unverified_or_without_a_result(node):
    async def buy_until_closed():
        with pytest.raises(zraft.Closed):
            while True:
                bought.append(await old.call.buy())

    bought = []
    async with opened(node, shop()) as old:
        callers = []
        for _ in range(4):
            callers.append(asyncio.Task(buy_until_closed()))
            await asyncio.sleep(0.0107)
    await asyncio.gather(*callers)
    start = node.now
    assert (await total(node, Refactored), node.now - start < 0.1) == (10 * len(bought), True)


@pytest.mark.parametrize("other", ["dies", "records nothing", "is absent during an outage"])
@in_virtual_time
async def test_a_caller_records_its_command_if_no_later_one_does(node, other):
    old, later = await opened(node, shop()).start(), await opened(node, shop()).start()
    stop_marking(later)
    await old.call.buy()
    if other == "dies":
        await later.call.visit()
        await crash(later)
    elif other != "records nothing":
        undo = before_writes_to(node, "live/mark", raising(zraft.Unavailable("down")))
        await asyncio.sleep(3)
        undo()
    async with busy(later.call.visit if other == "records nothing" else later.call.total):
        await asyncio.sleep(1)
    await crash(old), await crash(later)
    assert await seconds_to_fail(node, Diverged, total(node, shop(20))) < 0.1


@in_virtual_time
async def test_a_snapshot_that_only_seems_reordered_is_not_confirmed(node):
    async with opened(node, shop(0x0102, True)) as old:
        await old.call.buy()
        await asyncio.sleep(0.2)
        await seconds_to_fail(node, Diverged, total(node, shop(0x0201, True)))
        assert old.error is None


@in_virtual_time
async def test_a_closing_replica_probes_again_if_its_probe_was_replaced(node):
    async with opened(node, shop()) as other:
        store_no_checksums(other)
        async with opened(node, shop()) as closing:
            await closing.call.buy()
            steps = [other.call.visit, lambda: node.client.set("j/live/probe", "")]
            before_writes_to(node, "live/mark", lambda: steps.pop(0)() if steps else asyncio.sleep(0))
        assert (await marked(node), steps) == (2, [])


@pytest.mark.parametrize("callers", [1, 4])
@pytest.mark.parametrize("seconds", [0, 0.02])
@in_virtual_time
async def test_a_busy_object_records_checksums_at_a_bounded_share_of_its_time(node, callers, seconds):
    computed = []
    classes = [shop(10, True, lambda: computed.append(node.block(seconds))), *[shop(10, True)] * (callers - 1)]
    replicas = [await opened(node, cls, checkpoint_every=10**6).start() for cls in classes]
    for replica in replicas:
        replica._running().reader.checksum_seconds = seconds
        replica._running().reader.checksum = measured(replica._running().reader, seconds)
    async with busy(lambda: asyncio.gather(*(each.call.visit() for each in replicas)), 0.05):
        computed.clear()
        await asyncio.sleep(4)
        interval = max(PROBE_SECONDS, seconds * BUSY_PER_CHECKSUM_SECONDS)
        assert 4 / (interval + 0.1) - 1 <= len(computed) <= 4 / interval
        assert replicas[0].position - await marked(node) <= callers * (interval + 0.15) / 0.05


@in_virtual_time
async def test_a_pause_during_a_checksum_does_not_postpone_the_next_one(node):
    pauses = []
    async with opened(node, shop(10, True, lambda: pauses and node.block(pauses.pop()))) as replica:
        await replica.call.visit()
        pauses.append(60)
        await asyncio.sleep(70)
        await replica.call.visit()
        await asyncio.sleep(15)
        assert (pauses, await marked(node)) == ([], 2)


def measured(log_reader, seconds):
    """All replicas share one virtual clock, so only one of them may block it."""
    checksum = log_reader.checksum

    def compute():
        result = checksum()
        log_reader.checksum_seconds = max(seconds, log_reader.checksum_seconds)
        return result

    return compute


@in_virtual_time
async def test_a_dump_of_a_busy_object_has_its_last_mark(node):
    async with opened(node, shop()) as old, busy(old.call.visit):
        await old.call.buy()
        await asyncio.sleep(2 * PROBE_SECONDS)
        dump = await saved(node)
    await load(node, dump)
    assert await seconds_to_fail(node, Diverged, total(node, shop(20))) < 0.1
    assert await total(node, shop()) == 10


@in_virtual_time
async def test_a_stored_object_may_lack_the_optional_keys_and_have_an_old_mark(node, monkeypatch):
    await total(node, shop())
    dump = await saved(node)
    async with opened(node, shop()) as old:
        await old.call.buy()
    await node.client.delete("j/live/probe"), await node.client.delete("j/live/recovered")
    initial_keys, new = loading.initial_keys, (b"mark", b"probe", b"recovered")
    monkeypatch.setattr(
        loading, "initial_keys", lambda *given: {k: v for k, v in initial_keys(*given).items() if not k.endswith(new)}
    )
    await load(node, dump)
    async with opened(node, shop()) as old, busy(old.call.visit):
        await asyncio.sleep(2 * PROBE_SECONDS)
        assert (await marked(node) > 1, await old.call.total()) == (True, 0)


# ---- no replica is left --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_read_only", [False, True])
@in_virtual_time
async def test_unchanged_code_opens_after_a_crash_without_a_warning(node, caplog, is_read_only):
    old = await opened(node, shop()).start()
    await old.call.buy()
    await crash(old)
    start = node.now
    assert await total(node, shop(), is_read_only) == 10
    assert SILENCE_SECONDS <= node.now - start < PROOF_SECONDS
    assert logged(caplog, logging.WARNING) == []


@in_virtual_time
async def test_after_a_crash_an_edit_is_still_refused_for_all_but_the_last_commands(node):
    old = await opened(node, shop()).start()
    async with busy(old.call.visit):
        await old.call.buy()
        await asyncio.sleep(2 * PROBE_SECONDS)
    await crash(old)
    await seconds_to_fail(node, Diverged, total(node, shop(20)))


async def crash_together(node, *classes):
    replicas = [await opened(node, cls).start() for cls in classes]
    for replica in replicas:
        await replica.call.buy()
    for replica in replicas:
        await crash(replica)


@pytest.mark.parametrize("order", [1, -1])
@in_virtual_time
async def test_releases_that_crashed_together_open_one_after_the_other(node, order):
    first, second = [shop(), Refactored][::order]
    await crash_together(node, first, second)
    for _ in range(2):
        await seconds_to_fail(node, VersionMismatch, total(node, first))
    assert [await total(node, second), await total(node, first)] == [20, 20]


@in_virtual_time
async def test_the_agreement_of_two_releases_survives_another_crash(node):
    await crash_together(node, shop(), Refactored)
    await seconds_to_fail(node, VersionMismatch, total(node, shop()))
    undo = before_writes_to(node, "j/claim", raising(zraft.Unavailable("down")))
    await crash_together(node, Refactored)
    undo()
    assert await total(node, Refactored) == 30


@in_virtual_time
async def test_releases_that_crashed_together_open_at_the_same_time(node):
    await crash_together(node, shop(), Refactored)
    assert await asyncio.gather(total(node, shop()), total(node, Refactored)) == [20, 20]


@in_virtual_time
async def test_releases_that_compute_different_states_do_not_vouch_for_each_other(node):
    class Edited(shop(20)):
        visit = Refactored.visit

    await crash_together(node, shop(), Edited)
    for cls in (shop(), Edited, shop()):
        await seconds_to_fail(node, VersionMismatch, total(node, cls))
