"""A partition has one running handler, judged by the handlers' own start and end times, under faults from a seed."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from math import inf

import pytest

from tests.sampling import repetitions, sampled
from tests.unit.recipes.partitioner.fleet import IN_TIME, TTL, Fleet
from zraft.recipes import AsyncPartitioner
from zraft.recipes.partitioner import member, runners
from zraft.recipes.partitioner.member import Member
from zraft.sim.workloads.event_loop import recipes_in_virtual_time
from zraft.sim.workloads.programs import Program

pytestmark = pytest.mark.slow

GRACE = 1.0
SLOW_SECONDS = 4 * GRACE  # also longer than the client's timeout, for which a stop waits
ONE_HANDLER = "a partition has one running handler"


class Consumers(Fleet):
    """The handlers work in steps on a system without fencing. Like a thread, a step cannot be canceled."""

    def __init__(self, seed, count):
        self.calls = defaultdict(list)  # by number: [start, end, process]
        self.broken = set()
        self.step_seconds = SLOW_SECONDS
        super().__init__(seed, count)

    def join(self):
        self._started += 1
        name = f"p{self._started}"

        async def serve(partition):
            now = asyncio.get_running_loop().time
            self.calls[partition.number].append(call := [now(), inf, name])
            try:
                while not await partition.wait(0):
                    if name in self.broken:
                        raise OSError("read-only file system")
                    end = now() + self.rng.uniform(0.5, 0.95) * self.step_seconds
                    while now() < end:
                        with suppress(asyncio.CancelledError):
                            await asyncio.sleep(end - now())
            finally:
                call[1] = now()

        async def main(program):
            self.partitioners[name] = AsyncPartitioner(program.client, "w", self.count, ttl=TTL)
            await self.partitioners[name].run(serve, grace=GRACE)

        self.programs[name] = Program(self.cluster.shared, self.cluster.network, name, main)
        self.advance(0.001)

    def break_one(self):
        if len(self.partitioners.keys() - self.broken) > 2:  # one may yet stop
            self.broken.add(self._choose())

    def cut_off(self):
        """Only a step within the grace period can end before the lease does."""
        self.step_seconds = GRACE
        self.advance(SLOW_SECONDS)
        super().cut_off()
        self.advance(TTL)
        self.step_seconds = SLOW_SECONDS

    def check(self):
        for number, calls in self.calls.items():
            for earlier, later in pairwise(calls):
                assert earlier[1] <= later[0], f"{ONE_HANDLER}: {number} has {earlier} and {later}"


def play(seed):
    with recipes_in_virtual_time():
        fleet = Consumers(seed, count=(4, 7, 9)[seed % 3])
        try:
            for _ in range(3):
                fleet.join()
                fleet.advance(fleet.rng.choice([0, 0.5]))
            events = [fleet.join, fleet.join, fleet.stop, fleet.cut_off, fleet.cut_off, fleet.break_one]
            for event in fleet.rng.sample(events, len(events)):
                event()
                fleet.advance(fleet.rng.choice([0, 0.05, 1, SLOW_SECONDS]))
                fleet.check()
            fleet.advance(3 * SLOW_SECONDS)
            fleet.check()
            servers = [calls[-1][2] for calls in fleet.calls.values() if calls[-1][1] == inf]
            assert len(servers) == fleet.count and set(servers) <= fleet.partitioners.keys() - fleet.broken, IN_TIME
        finally:
            fleet.step_seconds = 0
            fleet.cluster.coordination.end()


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", [*sampled(range(6), [1]), *repetitions(range(6, 60))])
def test_no_two_handlers_overlap_and_healthy_processes_serve_everything(seed):
    play(seed)


def a_late_handler_loses_its_partition(patch):
    patch(Member, "_cancel", lambda self, ownership: setattr(ownership, "is_over", True))


def an_overdue_renewal_is_ignored(patch):
    patch(member, "MAX_NOTICE", 0)


def a_failing_member_keeps_its_share(patch):
    patch(runners, "MAX_FAILURES", inf)


BUGS = {
    a_late_handler_loses_its_partition: ONE_HANDLER,
    an_overdue_renewal_is_ignored: ONE_HANDLER,
    a_failing_member_keeps_its_share: IN_TIME,
}


@pytest.mark.sample(1)
@pytest.mark.parametrize("plant", sampled(BUGS, [a_late_handler_loses_its_partition]))
def test_a_deliberate_bug_is_found(monkeypatch, plant):
    plant(monkeypatch.setattr)
    with pytest.raises(AssertionError, match=BUGS[plant]):
        for seed in range(1, 9):
            play(seed)
