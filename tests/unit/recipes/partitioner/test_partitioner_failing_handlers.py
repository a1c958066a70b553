"""Shares during and after an outage of something that the handlers depend on, such as a database."""

import asyncio
from itertools import pairwise

import pytest

from tests.sampling import repetitions
from tests.unit.recipes.partitioner.processes import Process, block, fail, never_return, started
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes.partitioner import member

COUNT = 16


class Group:
    """Processes whose handlers use one database. Each notices an outage at its next poll."""

    def __init__(self, node):
        self.node = node
        self.is_down = False
        self.processes = []
        self.serving = {}  # the process, by partition
        self.overlaps = []

    async def join(self, poll=1.0, *, hangs=False, exit_seconds=0, **options):
        async def serve(partition):
            if partition.number in self.serving:
                self.overlaps.append(partition.number)
            self.serving[partition.number] = process
            try:
                while not self.is_down or poll is None:
                    if await partition.wait(poll):
                        return await block(exit_seconds if process not in self.processes else 0)
            finally:
                self.serving.pop(partition.number, None)
            await (never_return if hangs else fail)(partition)

        process = Process(self.node, COUNT, serve, **options)
        self.processes.append(process)
        await asyncio.sleep(0.4)

    def stop(self, index):
        self.processes.pop(index).partitioner.stop()

    async def outage(self, seconds):
        self.is_down = True
        await asyncio.sleep(seconds)
        self.is_down = False

    async def shares_after(self, seconds):
        await asyncio.sleep(seconds)
        assert not self.overlaps
        return [list(self.serving.values()).count(each) for each in self.processes]


async def group_of(node, polls=(1, 1, 1, 1), **options):
    group = Group(node)
    for poll in polls:
        await group.join(poll, **options)
    assert await group.shares_after(1) == [4, 4, 4, 4]
    return group


@pytest.mark.parametrize(
    "polls",
    [(1, 1, 1, 1), (0.5, 1, 2, 4), (1, 1, 1, None)],
    ids=["all fail", "one after another", "one stays active"],
)
@pytest.mark.parametrize("seconds", [5, *repetitions([2, 8, 35])])
@in_virtual_time
async def test_shares_are_equal_again_soon_after_an_outage(node, polls, seconds):
    group = await group_of(node, polls)
    await group.outage(seconds)
    assert await group.shares_after(seconds + 5) == [4, 4, 4, 4]
    calls = [len(each.started) for each in group.processes]
    await asyncio.sleep(15)
    assert [len(each.started) for each in group.processes] == calls


@in_virtual_time
async def test_shares_are_equal_again_soon_after_an_outage_in_which_handlers_hang(node):
    group = await group_of(node, hangs=True, timeout=2, grace=1)
    await group.outage(5)
    assert await group.shares_after(12) == [4, 4, 4, 4]


@pytest.mark.slow
@in_virtual_time
async def test_an_earlier_outage_does_not_slow_the_recovery_from_the_next(node, monkeypatch):
    monkeypatch.setattr(member, "PROBATION_SECONDS", 30)
    group = await group_of(node, (2, 2, 2, None), ttl=60)
    await group.outage(40)
    await asyncio.sleep(100)
    await group.outage(5)
    assert await group.shares_after(5) == [4, 4, 4, 4]


@in_virtual_time
async def test_no_share_is_kept_for_a_process_that_stops_while_all_others_are_failing(node):
    """It has the same mark as they have, and remains a member until its last handler returns."""
    group = await group_of(node, (1, 1, 1, None), exit_seconds=30, grace=60)
    group.stop(3)
    await group.outage(5)
    assert sum(await group.shares_after(10)) == 12
    assert sorted(await group.shares_after(16)) == [5, 5, 6]


@in_virtual_time
async def test_a_rolling_deploy_during_an_outage_ends_with_equal_shares(node):
    group = await group_of(node)
    group.is_down = True
    for _ in range(4):
        await asyncio.sleep(1)
        await group.join()
        group.stop(0)
    group.is_down = False
    assert await group.shares_after(10) == [4, 4, 4, 4]


@in_virtual_time
async def test_shares_are_equal_again_after_an_outage_that_also_cuts_the_processes_off(node):
    group = await group_of(node, ttl=3)
    group.is_down = True
    await asyncio.sleep(3)
    node.is_down = True
    await group.outage(8)
    node.is_down = False
    assert await group.shares_after(12) == [4, 4, 4, 4]


@pytest.mark.slow
@in_virtual_time
async def test_partitions_do_not_bounce_between_failing_processes_in_a_long_outage(node):
    def calls():
        return sum(len(each.started) for each in group.processes)

    group = await group_of(node, ttl=60)
    await group.outage(120)
    before = calls()
    await group.outage(60)
    assert calls() - before <= COUNT * 4 * 3  # three calls a minute for each partition and process
    assert not group.overlaps


@pytest.mark.slow
@in_virtual_time
async def test_a_broken_process_retries_less_and_less_often_and_never_takes_more_than_its_share(node):
    async def note_and_fail(partition):
        times.append(node.now)
        await fail(partition)

    times = []
    healthy = await started(node, 4, ttl=60)
    await started(node, 4, note_and_fail, ttl=60)
    await asyncio.sleep(145)
    pauses = [later - earlier for earlier, later in pairwise(times) if later - earlier > 2]
    assert pauses == pytest.approx([5, 10, 20, 40, 60], abs=1.1)
    assert len(healthy.held) == 4 and sum(not each.lost for each in healthy.started[:4]) == 2


@in_virtual_time
async def test_a_blocked_handler_loses_its_partition_to_another_process_despite_a_long_grace(node):
    healthy = await started(node, 2)
    broken = await started(node, 2, lambda partition: block(30), timeout=1, grace=20)
    await asyncio.sleep(22)
    assert len(healthy.held) == 2
    await broken.stop()
    await asyncio.sleep(10)  # for the blocked handler to end
