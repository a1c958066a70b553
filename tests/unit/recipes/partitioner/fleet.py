"""Processes that run a partitioner on a simulated cluster, and the guarantees that they must keep."""

import asyncio
from collections import Counter
from itertools import groupby
from operator import itemgetter
from random import Random

from zraft.recipes import AsyncPartitioner
from zraft.sim.checks.availability import leader_of
from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.transcript import Trace
from zraft.sim.workloads.programs import Program

TTL = 4.0
STEP_SECONDS = 0.05
WRITE_SECONDS = 0.5
CLAIMS = b"w/.partitions/"

ONE_OWNER = "a partition has one owner"
EQUAL_SHARES = "shares differ by at most one"
FEWEST_MOVES = "only what must move does"
IN_TIME = "work resumes in time"


class Fleet:
    """Each handler writes its token when it starts, from time to time, and when it has been asked to return."""

    def __init__(self, seed, count):
        self.rng = Random(seed)
        self.count = count
        options = Options(clients=0, spares=0, faults=("kill-actor",), fault_interval_ms=1_000_000_000)
        self.cluster = SimCluster(seed, options, Trace())
        self.cluster.begin()
        self.programs = self.cluster.coordination.programs
        self.partitioners = {}  # of the processes that should have a share
        self.serving = {}  # by number: the process and handle of the last handler whose write has succeeded
        self.moves = 0
        self._started = self._checked = 0
        self._claims, self._members, self._tokens = {}, {}, {}
        self.advance(1)

    # ---- events

    def join(self):
        self._started += 1
        name = f"p{self._started}"

        async def serve(partition):
            program = self.programs[name]
            while True:
                await program.client.set(f"data/{partition.number}", str(partition.token), fence=partition)
                self.serving[partition.number] = name, partition
                if await partition.wait(0):
                    return
                await partition.wait(WRITE_SECONDS)
                await asyncio.sleep(program.rng.random() * STEP_SECONDS)

        async def main(program):
            self.partitioners[name] = AsyncPartitioner(program.client, "w", self.count, ttl=TTL)
            await self.partitioners[name].run(serve, grace=1)

        self.programs[name] = Program(self.cluster.shared, self.cluster.network, name, main)
        self.advance(0.001)

    def stop(self):
        self.partitioners.pop(self._choose()).stop()

    def kill(self):
        del self.partitioners[name := self._choose()]
        self.programs.pop(name).kill()

    def pause(self):
        """Suspend a process, for a time that may or may not outlast its lease."""
        seconds = self.rng.uniform(0.5, 1.5) * TTL
        self.programs[self._choose()].loop.paused_until_us = self.cluster.scheduler.now_us + int(seconds * 1e6)
        self.advance(seconds)

    def cut_off(self):
        """Disconnect a process. What it sends meanwhile may arrive later."""
        name, hold = self._choose(), self.rng.random() < 0.5
        for node in self.cluster.shared.names:
            self.cluster.network.cut_link(name, node, hold=hold)
            self.cluster.network.cut_link(node, name, hold=hold)
        self.advance(self.rng.uniform(0.5, 1.5) * TTL)
        self.cluster.network.heal()

    def change_leader(self):
        self._take_down([self._leader()], 1)

    def outage(self):
        """Lose the quorum for longer than the TTL, and return as soon as there is a leader again."""
        others = [name for name in self.cluster.shared.names if name != self._leader()]
        self._take_down([self._leader(), *others[: self.rng.randint(1, 2)]], self.rng.uniform(1.2, 3) * TTL)

    def _take_down(self, nodes, seconds):
        for node in nodes:
            self.cluster.machines[node].crash(False)
        self.advance(seconds)
        for node in nodes:
            self.cluster.machines[node].start()
        while self._leader() is None:
            self.advance(STEP_SECONDS)

    def _leader(self):
        leader = leader_of(self.cluster.machines.values())
        return leader and leader.id

    def _choose(self):
        return self.rng.choice(sorted(self.partitioners))

    # ---- checks

    def advance(self, seconds):
        end_us = self.cluster.scheduler.now_us + int(seconds * 1e6)
        while (left_us := end_us - self.cluster.scheduler.now_us) > 0:
            self.cluster.advance(min(left_us, int(STEP_SECONDS * 1e6)))
        changes = self.cluster.invariants.reference.changes
        for _, of_revision in groupby(changes[self._checked :], itemgetter(0)):
            for _, key, value, _ in sorted(of_revision, key=lambda change: change[2] is not None):  # deletions first
                self._check_change(key, value)
        self._checked = len(changes)

    def _check_change(self, key, value):
        if key.startswith(b"data/"):
            number = int(key.removeprefix(b"data/"))
            assert number in self._claims and int(value) >= self._tokens.get(number, 0), ONE_OWNER
            self._tokens[number] = int(value)
        elif key.startswith(CLAIMS) and b"/" in key.removeprefix(CLAIMS):
            number = int(key.split(b"/")[2])
            if value is None:
                del self._claims[number]
                return
            assert self._claims.setdefault(number, key) == key, ONE_OWNER  # a restart rewrites the key
            self.moves += self._members.get(number) != value
            self._members[number] = value

    def shares(self):
        """Count the partitions that each process is working on."""
        held = Counter(name for name, partition in self.serving.values() if not partition.lost)
        return {name: held[name] for name in self.partitioners}

    def settle(self, seconds):
        """Check that all partitions are served after this time, in equal shares."""
        self.advance(seconds)
        shares = self.shares().values()
        assert sum(shares) == self.count, IN_TIME
        assert max(shares) - min(shares) <= 1, EQUAL_SHARES

    def expect(self, event, seconds):
        """Check that the fleet settles this long after an event, with no more moves than equal shares require."""
        before, self.moves = self.shares(), 0
        event()
        self.settle(seconds)
        smaller, remainder = divmod(self.count, len(self.partitioners))
        had = [before.get(name, 0) for name in self.partitioners]
        may_stay = sum(min(each, smaller) for each in had) + min(remainder, sum(each > smaller for each in had))
        assert self.moves == self.count - may_stay, FEWEST_MOVES
