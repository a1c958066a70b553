"""`AsyncPartitioner` against one node: handlers, stops, losses, limits and cost."""

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from tests.unit.recipes.partitioner.processes import Process, block, fail, never_return, started
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest, LockLost, OutcomeUnknown, PermissionDenied, Unavailable, txn
from zraft.client.recipe_lease import RecipeLease
from zraft.protocol.key_layout import MAX_NAME_BYTES
from zraft.protocol.quotas import encode_quota_entry
from zraft.recipes import AsyncLock, AsyncPartitioner
from zraft.recipes.partitioner import member
from zraft.recipes.partitioner.assignment import PASSIVE, Assignment
from zraft.recipes.partitioner.member import Member


@in_virtual_time
async def test_a_process_has_one_lease_and_leaves_nothing_behind(node):
    process = await started(node, 200)
    assert sorted(process.held) == list(range(200)) and node.store.machine.lease_count == 1
    (holder,) = await AsyncLock(node.client, "a/.partitions/7").holders()
    assert holder.token == process.held[7].token
    await process.stop()
    assert process.task.result() is None and not process.held
    assert (await node.client.range("a"), node.store.machine.lease_count) == ([], 0)


@in_virtual_time
async def test_wait_lasts_for_its_time_or_until_the_handler_should_return(node):
    process = await started(node, 1)
    partition, began = process.held[0], node.now
    assert [await partition.wait(0), await partition.wait(2)] == [False, False]
    assert node.now - began == pytest.approx(2, abs=0.01)
    asyncio.get_running_loop().call_later(1, process.partitioner.stop)
    assert await asyncio.gather(partition.wait(), partition.wait(60)) == [True, True]
    assert node.now - began == pytest.approx(3, abs=0.01)


@in_virtual_time
async def test_a_handler_can_write_until_it_returns_and_no_longer(node):
    async def save_at_the_end(partition):
        await partition.wait()
        await asyncio.sleep(2)
        await node.client.set("position", "saved", fence=partition)

    first = await started(node, 2, save_at_the_end)
    second = await started(node, 2)
    assert not second.held and len(first.held) == 2
    await asyncio.sleep(2)
    ((number, new),) = second.held.items()
    (old,) = (each for each in first.started if each.number == number)
    assert await node.client.get("position") == b"saved" and new.token > old.token and len(first.started) == 2
    with pytest.raises(LockLost):
        await node.client.set("position", "late", fence=old)


@in_virtual_time
async def test_a_stop_hands_each_partition_over_when_its_handler_returns_or_after_the_grace(node, caplog):
    stubborn = []

    async def keep_one(partition):
        await partition.wait()
        if first.task in stopping and not stubborn:
            stubborn.append(partition)
            await never_return(partition)

    stopping = []
    first = await started(node, 8, keep_one, grace=3)
    second = await started(node, 8)
    stopping.append(first.task)
    first.partitioner.stop()
    await asyncio.sleep(0.5)
    assert len(second.held) == 7
    await asyncio.sleep(2.4)
    assert list(first.held.values()) == stubborn and not first.task.done()
    await asyncio.sleep(0.5)
    assert len(second.held) == 8 and not first.held and first.task.result() is None
    late = "has not returned within its grace period, and keeps the partition until it does"
    assert caplog.messages == [f"the handler of partition {stubborn[0].number} of 'a' {late}"]


@in_virtual_time
async def test_a_handler_that_ignores_a_move_is_canceled_after_the_grace(node):
    first = await started(node, 2, never_return, grace=2)
    second = await started(node, 2)
    await asyncio.sleep(1.4)
    assert (len(first.held), len(second.held)) == (2, 0)
    await asyncio.sleep(0.4)
    assert (len(first.held), len(second.held)) == (1, 1)


@in_virtual_time
async def test_canceling_run_releases_everything_without_a_grace(node):
    process, began = await started(node, 4, never_return), node.now
    process.task.cancel()
    await asyncio.wait([process.task])
    assert process.task.cancelled() and node.now - began < 0.1 and await node.client.range("a") == []


@pytest.mark.parametrize("seconds", [0, 0.001, 0.003, 0.005, 0.007, 0.009, 0.012, 0.03, 0.05])
@in_virtual_time
async def test_a_stop_during_the_start_leaves_nothing_behind(node, seconds):
    process = Process(node, 4)
    await asyncio.sleep(seconds)
    await process.stop()
    assert process.task.result() is None and await node.client.range("a") == []


@in_virtual_time
async def test_a_stop_before_run_applies_to_one_call(node):
    partitioner = AsyncPartitioner(node.client, "a", 1)
    partitioner.stop()
    await partitioner.run(never_return)
    assert node.frames == 0

    async def stop(partition):
        await node.client.set("ran", "")
        partitioner.stop()

    await partitioner.run(stop)
    assert await node.client.get("ran") == b""


@pytest.mark.parametrize(
    ("error", "pauses"),
    [
        (ValueError("bad"), [0, 1, 2, 4]),
        (asyncio.CancelledError(), [0, 1, 2, 4]),
        (LockLost("another lock"), [0, 1, 2, 4]),
        (Unavailable("an outage"), [0, 1, 1, 1]),
        (None, [1, 1, 1, 1]),
    ],
)
@in_virtual_time
async def test_a_handler_that_ends_early_is_restarted(node, caplog, error, pauses):
    times = []

    async def end_early(partition):
        times.append(node.now)
        if len(times) == 5:
            await partition.wait()
        elif error is not None:
            raise error

    process = await started(node, 1, end_early)
    await asyncio.sleep(10)
    assert [round(later - earlier, 1) for earlier, later in zip(times, times[1:], strict=False)] == pauses
    assert len({each.token for each in process.started}) == 5
    logged = [f"the handler of partition 0 of 'a' has failed, and restarts in {each} s: {error!r}" for each in pauses]
    assert caplog.messages == (logged if error else [])


@pytest.mark.parametrize("error", [OutcomeUnknown("timed out"), None])
@in_virtual_time
async def test_a_late_write_of_a_handler_cannot_commit_after_its_restart(node, error):
    """The next call has read the partition's position, so that write would be applied twice."""
    fences = []

    async def end_once(partition):
        fences.append(txn.Comparison(partition.held.keys, partition.held.condition))  # as it is in a sent request
        if len(fences) > 1:
            await partition.wait()
        elif error is not None:
            raise error

    await started(node, 1, end_once)
    await asyncio.sleep(2)
    assert [(await node.client.txn([fence], [txn.put("k", "v")])).succeeded for fence in fences] == [False, True]


@pytest.mark.slow
@in_virtual_time
async def test_a_restart_after_an_error_of_an_outage_moves_no_partition(node):
    async def fail(partition):
        await partition.wait(1)
        raise Unavailable("an outage")

    processes = [await started(node, 5, fail) for _ in range(3)]
    await asyncio.sleep(5)
    for process in processes:
        process.started.clear()
    await asyncio.sleep(60)
    assert sorted(len({each.number for each in process.started}) for process in processes) == [1, 2, 2]


@in_virtual_time
async def test_a_handler_that_exits_ends_the_run(node):
    async def leave(partition):
        await partition.wait(1 if partition.number else None)
        if partition.number:
            raise SystemExit("fatal")

    with pytest.raises(SystemExit, match="fatal"):
        await AsyncPartitioner(node.client, "a", 2).run(leave)
    assert await node.client.range("a") == []


@in_virtual_time
async def test_another_count_is_an_error_until_the_others_have_stopped(node):
    first = await started(node, 4)
    revision = await node.client.revision()
    with pytest.raises(InvalidRequest, match="'a' has count=8 here, but count=4 in another process"):
        await AsyncPartitioner(node.client, "a", 8).run(never_return)
    assert await node.client.revision() == revision and len(first.held) == 4
    await first.stop()
    assert len((await started(node, 8)).held) == 8


@in_virtual_time
async def test_of_two_counts_that_start_together_only_one_gets_partitions(node):
    processes = [Process(node, 4), Process(node, 8)]
    await asyncio.sleep(1)
    loser, winner = sorted(processes, key=lambda each: len(each.held))
    assert isinstance(loser.task.exception(), InvalidRequest) and not loser.started
    assert len(winner.held) == len(winner.started) == (4, 8)[processes.index(winner)]


@pytest.mark.parametrize(("deleted", "restarted"), [("a/.partitions/1/", [1]), ("a/", [0, 1, 2])])
@in_virtual_time
async def test_a_partition_whose_key_is_deleted_is_lost_and_claimed_again(node, deleted, restarted):
    process = await started(node, 3)
    before = process.held
    await node.client.delete_prefix(deleted)
    await asyncio.sleep(0.5)
    assert [number for number in range(3) if before[number].lost] == restarted
    assert [number for number in range(3) if process.held[number].token > before[number].token] == restarted


@in_virtual_time
async def test_a_lock_on_a_partition_keeps_it_from_being_served(node):
    async with AsyncLock(node.client, "a/.partitions/1"):
        process = await started(node, 3)
        assert sorted(process.held) == [0, 2]
    await asyncio.sleep(0.5)
    assert sorted(process.held) == [0, 1, 2]


@in_virtual_time
async def test_a_claim_skips_a_partition_that_was_taken_after_its_plan(node, monkeypatch):
    write = Member._write

    async def write_late(*arguments):
        if not await node.client.range("a/.partitions/1/"):
            await node.client.set("a/.partitions/1/other", "")
        await write(*arguments)

    monkeypatch.setattr(Member, "_write", write_late)
    assert sorted((await started(node, 3)).held) == [0, 2]


@in_virtual_time
async def test_a_partition_that_was_taken_after_the_plan_is_not_moved_to_the_new_lease(node, monkeypatch):
    process, write = await started(node, 2), Member._write

    async def write_late(*arguments):
        if not await node.client.get_entry("a/.partitions/1/other"):
            await node.client.delete_prefix("a/.partitions/1/")
            await node.client.set("a/.partitions/1/other", "")
        await write(*arguments)

    monkeypatch.setattr(Member, "_write", write_late)
    (member,) = await AsyncLock(node.client, "a/.partitions").holders()
    await node.client.delete(member.key)  # the lease is lost, but its claims remain
    await asyncio.sleep(3)
    assert sorted(process.held) == [0] and len(process.started) == 3


@in_virtual_time
async def test_a_loss_without_a_grace_between_two_calls_of_the_handler_does_not_end_the_run(node):
    process = await started(node, 1, lambda partition: asyncio.sleep(0), grace=0)
    await node.client.delete_prefix("a/.partitions/0/")
    await asyncio.sleep(0.3)
    assert not process.task.done() and process.held[0].token > process.started[0].token


@pytest.mark.slow
@in_virtual_time
async def test_an_outage_ends_the_handlers_before_the_lease_and_moves_nothing(node):
    processes = [await started(node, 200, ttl=3) for _ in range(2)]
    before = [each.held for each in processes]
    node.is_down = True
    began = node.now
    assert await next(iter(before[0].values())).wait() and 0.5 <= node.now - began <= 1.5
    await asyncio.sleep(10)
    assert not any(each.held for each in processes)
    node.is_down = False
    await asyncio.sleep(3)
    assert [each.held.keys() for each in processes] == [each.keys() for each in before]


@in_virtual_time
async def test_a_stop_in_an_outage_takes_at_most_the_grace_and_one_timeout(node):
    process = await started(node, 2, never_return, grace=1)
    node.is_down, began = True, node.now
    await process.stop()
    assert process.task.result() is None and node.now - began == pytest.approx(1 + 2, abs=0.1)


@in_virtual_time
async def test_partitions_move_under_a_full_quota(node):
    await node.client.set("a/data", "x" * 100)
    node.store.write(encode_quota_entry(node.client.namespace_prefix + b"a/", 1))
    processes = [await started(node, 100) for _ in range(2)]
    assert [len(each.held) for each in processes] == [50, 50]


@in_virtual_time
async def test_rejected_credentials_end_the_run(node):
    node.denies = True
    with pytest.raises(PermissionDenied):
        await AsyncPartitioner(node.client, "a", 1).run(never_return)


@in_virtual_time
async def test_the_longest_name_fits_the_largest_transactions(node):
    name = b"a" * (MAX_NAME_BYTES - len(node.client.namespace_prefix))
    assert len((await started(node, 70, name=name)).held) == 70
    with pytest.raises(InvalidRequest, match=f"at most {len(name)} bytes"):
        AsyncPartitioner(node.client, name + b"a", 1)


@pytest.mark.slow
@in_virtual_time
async def test_a_join_writes_only_what_moves(node):
    processes = [Process(node, 1000) for _ in range(9)]
    await asyncio.sleep(3)
    revision = await node.client.revision()
    processes.append(await started(node, 1000))
    assert Counter(len(each.held) for each in processes) == {100: 10} and len(processes[-1].started) == 100
    assert (
        await node.client.revision() - revision <= 35
    )  # one join, its roll call, and the batches of releases and claims


@pytest.mark.parametrize("handler", [lambda partition: None, partial(print, end="")], ids=["function", "partial"])
@in_virtual_time
async def test_a_blocking_handler_is_an_error(node, handler):
    with pytest.raises(TypeError, match="use Partitioner for blocking code"):
        await AsyncPartitioner(node.client, "a", 1).run(handler)
    assert await node.client.range("a") == []


@in_virtual_time
async def test_a_grace_ends_on_time_although_nothing_else_happens(node):
    process = await started(node, 1, never_return, grace=0.3)
    process.partitioner.stop()
    await asyncio.sleep(0.25)
    assert process.held
    await asyncio.sleep(0.1)
    assert not process.held


@in_virtual_time
async def test_a_handler_should_return_before_the_supervisor_has_noticed_a_lost_lease(node):
    partition = (await started(node, 1, never_return, grace=0)).held[0]
    with patch.object(partition._ownership, "_lease", SimpleNamespace(lost=True)):
        assert partition._ownership.should_return


@in_virtual_time
async def test_a_member_that_loses_the_race_for_one_partition_claims_the_next(node):
    async def write_after_a_rival(self, operations, plan, write=Member._write):
        if not taken:
            taken.append(plan.wanted[0])
            await node.client.set(f"a/.partitions/{taken[0]}/{lease.id:x}", "", lease=lease)
        await write(self, operations, plan)

    taken, lease = [], await node.client.grant_lease(60)
    with patch.object(member, "BATCH", 1), patch.object(Member, "_write", write_after_a_rival):
        process = await started(node, 2)
    assert list(process.held) == [1 - taken[0]]


@in_virtual_time
async def test_a_move_waits_for_a_late_handler_which_can_still_write(node, caplog):
    async def save_late(partition):
        await partition.wait()
        await block(20 if len(first.held) == 2 else 0)
        await node.client.set("position", "saved", fence=partition)

    first = await started(node, 2, save_late)
    second = await started(node, 2)
    await asyncio.sleep(19)
    assert not second.held and len(caplog.messages) == 1 and "keeps the partition" in caplog.text
    await asyncio.sleep(1)
    assert len(second.held) == 1 and await node.client.get("position") == b"saved"


@in_virtual_time
async def test_after_a_stop_each_late_handler_keeps_its_partition_until_it_returns(node):
    async def return_late(partition):
        await partition.wait()
        await block(20 * partition.number)

    first = await started(node, 3, return_late, grace=1)
    await first.stop()
    second = await started(node, 3)
    for held in [0], [0, 1], [0, 1, 2]:
        assert sorted(second.held) == held
        await asyncio.sleep(20)
    assert node.store.machine.lease_count == 1


@pytest.mark.parametrize(("grace", "asked_at"), [(2, 13), (5, 10), (60, 7.5)])
@in_virtual_time
async def test_a_handler_is_asked_to_return_before_the_lease_can_expire(node, grace, asked_at):
    began = node.now
    partition = (await started(node, 1, never_return, grace=grace)).held[0]
    node.is_down = True
    await partition.wait()
    assert node.now - began == pytest.approx(asked_at, abs=0.1) and not partition.lost


@in_virtual_time
async def test_a_handler_restarts_when_an_overdue_renewal_succeeds(node):
    process = await started(node, 1)
    node.is_down = True
    await asyncio.sleep(10)
    assert not process.held
    node.is_down = False
    await asyncio.sleep(8)
    assert len(process.started) == 2 and process.held


@pytest.mark.parametrize(("outage", "canceled_at"), [(8, 7.5 + 30), (50, 15)], ids=["renewed", "expired"])
@in_virtual_time
async def test_an_overdue_renewal_shortens_the_grace_only_if_the_lease_expires(node, outage, canceled_at):
    began, ended = node.now, []

    async def step(partition):
        try:
            await (partition.wait() if ended else never_return(partition))
        finally:
            ended.append(node.now - began)

    await started(node, 1, step, grace=30)
    node.is_down = True
    await asyncio.sleep(outage)
    node.is_down = False
    await asyncio.sleep(55 - outage)
    assert ended[0] == pytest.approx(canceled_at, abs=0.02)


@in_virtual_time
async def test_no_handler_starts_while_a_renewal_is_overdue_although_other_requests_succeed(node):
    process = await started(node, 1)
    with patch.object(RecipeLease, "seconds_left", 1.0):
        await asyncio.sleep(3)
        assert len(process.started) == 1 and not process.held
    await asyncio.sleep(0.5)
    assert process.held


@in_virtual_time
async def test_further_failures_do_not_keep_a_process_from_becoming_active_again(node):
    async def is_passive():
        return any(each.value.endswith(PASSIVE) for each in await node.client.range("a/.partitions/"))

    await started(node, 1, fail, ttl=60)  # it fails after 0, 0, 1, 3, 7, 15 and 31 s
    await asyncio.sleep(16)  # passive from 1 to 6 s, and from 7 to 17 s
    assert await is_passive()
    await asyncio.sleep(3)
    assert not await is_passive()


@in_virtual_time
async def test_a_process_whose_handlers_fail_gives_its_partitions_away_and_tries_again_later(node):
    healthy, broken = await started(node, 4), await started(node, 4, fail)
    await asyncio.sleep(2)
    assert (len(healthy.held), len(broken.started)) == (4, 6)
    await asyncio.sleep(member.MAX_PASSIVE_SECONDS + 2)
    assert len(healthy.held) == 4 and 6 < len(broken.started) <= 12


@in_virtual_time
async def test_a_partition_that_fails_everywhere_is_retried_and_disturbs_no_other(node):
    async def fail_one(partition):
        await (partition.wait() if partition.number else fail(partition))

    def calls(numbers):
        return sum(each.number in numbers for process in processes for each in process.started)

    processes = [await started(node, 6, fail_one, ttl=60) for _ in range(2)]
    await asyncio.sleep(10)
    processes.append(await started(node, 6, fail_one, ttl=60))
    await asyncio.sleep(10)
    assert all(1 <= len(each.held) <= 3 for each in processes)
    failed, others = calls([0]), calls(range(1, 6))
    await asyncio.sleep(130)
    assert 2 <= calls([0]) - failed <= 20 and calls(range(1, 6)) == others


@pytest.mark.parametrize(("seconds", "moves_at"), [(0, 3), (20, 4)], ids=["canceled", "blocked"])
@in_virtual_time
async def test_a_handler_that_does_not_call_wait_loses_its_partition(node, caplog, seconds, moves_at):
    async def hang(partition):
        await (block(seconds) if seconds else never_return(partition))

    hanging = await started(node, 1, hang, timeout=3, grace=1)
    await asyncio.sleep(2)
    assert hanging.held
    with patch("zraft.recipes.partitioner.member.secrets.token_hex", lambda size: "f" * 2 * size):
        healthy = await started(node, 1, timeout=3)
    await asyncio.sleep(0.1)
    assert not hanging.held and (moves_at == 3 or not healthy.held)
    await asyncio.sleep(moves_at - 2.6)
    assert healthy.held
    await asyncio.sleep(20)
    assert len(healthy.started) == 1  # the time in `wait` does not count
    assert caplog.messages == ["the handler of partition 0 of 'a' has not called wait for 3 s, and loses it"]


@in_virtual_time
async def test_handlers_that_run_on_after_their_timeout_are_bounded(node, monkeypatch):
    monkeypatch.setattr(member, "MAX_STUCK", 2)
    process = await started(node, 1, lambda partition: block(20), timeout=1, grace=0)
    await asyncio.sleep(30)
    assert len(process.started) == 3 and "3 handlers still run" in str(process.task.exception())


async def register_silently(node, ttl):
    """Write the key of a member that answers no roll call: it has crashed."""
    lease = await node.client.grant_lease(ttl)
    await node.client.set(f"a/.partitions/{lease.id:x}", "12 partitions, member 00", lease=lease)
    return lease


@in_virtual_time
async def test_a_new_process_takes_nothing_while_a_crashed_one_has_a_share(node):
    healthy = await started(node, 12)
    lease = await register_silently(node, 60)
    new = await started(node, 12)
    await asyncio.sleep(5)
    assert (len(healthy.held), len(new.held)) == (6, 0)
    await node.client.revoke_lease(lease.id)
    await asyncio.sleep(0.5)
    assert (len(healthy.held), len(new.held)) == (6, 6)


@pytest.mark.parametrize("milliseconds", [*range(12), 25, 30, 500])
@in_virtual_time
async def test_a_cancellation_at_every_await_leaves_nothing_behind(node, caplog, milliseconds):
    process = Process(node, 4)
    await asyncio.sleep(milliseconds / 1000)
    while process.task.cancel():
        await asyncio.sleep(0)
    await asyncio.sleep(0.5)
    assert (await node.client.range("a"), node.store.machine.lease_count, caplog.messages) == ([], 0, [])


@pytest.mark.parametrize("order", [1, -1])
@in_virtual_time
async def test_canceling_all_tasks_logs_nothing_and_leaves_nothing_behind(node, caplog, order):
    tasks = asyncio.get_running_loop().tasks.copy()
    process = await started(node, 4)
    for task in asyncio.get_running_loop().tasks[::order]:
        if task not in tasks:
            task.cancel()
    await asyncio.wait([process.task])
    assert (await node.client.range("a"), caplog.messages) == ([], [])


@pytest.mark.slow
@in_virtual_time
async def test_a_start_makes_a_few_plans_and_not_one_for_each_batch(node):
    with patch.object(Assignment, "plan", autospec=True, side_effect=Assignment.plan) as plan:
        process = Process(node, 3200)
        await asyncio.sleep(1)
    assert len(process.held) == 3200 and plan.call_count <= 6
