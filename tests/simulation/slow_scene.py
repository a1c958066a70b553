"""A simulated cluster with real sizes, whose test slows down its disks and links."""

from collections import defaultdict
from itertools import count

from tests.unit.actors.simulated import NEVER_MS, Scene, ScriptedClient
from zraft.client import requests
from zraft.sim.checks.availability import raft_of
from zraft.sim.options import Options

# Without jitter, frames keep their order, as on a TCP connection. Actors run a little late, as real ones do.
OPTIONS = Options(
    clients=0, fault_interval_ms=NEVER_MS, delay_us=(200, 200), actor_delay_us=1_000, segment_bytes=1 << 22
)
REGIONS = {"election_timeout_ms": (1_000, 2_000), "heartbeat_ms": 100}
VALUE = bytes(20_000)


class SlowScene(Scene):
    def __init__(self, seed=0, **options):
        super().__init__(seed, OPTIONS._replace(**options))
        self.cluster.begin()
        self.pick("leader")
        self.client = ScriptedClient(self.cluster)
        self.call(requests.set_key("k", "v"))

    @property
    def raft(self):
        """The leader's Raft core."""
        return raft_of(self.pick("leader"))

    def call(self, *wanted, node=""):
        answers = self.client.answers
        answers.clear()
        self.client.ask(*wanted, node=node)
        self.run_until(lambda: len(answers) == len(wanted), 30_000)
        assert not [error for _, error in answers if error]
        return answers[-1][0]

    def ms_until(self, condition, within_ms=20_000):
        began_ms = self.now_ms
        self.run_until(condition, within_ms)
        return self.now_ms - began_ms

    def slow_down(self, sync_ms=0, round_trip_ms=0, names=()):
        """Lengthen the links in steps, because a sudden delay looks like a failure."""
        for step in range(1, 5):
            self.cluster.slow_down(names or self.machines, 1000 * sync_ms, 250 * round_trip_ms * step)
            self.run_for(60)

    def limit_uplinks(self, megabits):
        """Let all frames of a node share one queue, including its heartbeats."""
        network, scheduler, free_us = self.cluster.network, self.cluster.scheduler, defaultdict(int)
        send = network.send_peer

        def enqueue(sender, receiver, frame, bulky=False):
            free_us[sender] = max(free_us[sender], scheduler.now_us) + 8 * len(frame) // megabits
            scheduler.at(free_us[sender], send, sender, receiver, frame, bulky)
            return True

        network.send_peer = enqueue

    def fill(self, megabytes):
        for first in range(0, 50 * megabytes, 2):
            self.call(*(requests.set_key(f"k{number}", VALUE) for number in (first, first + 1)))

    def compact(self):
        """Discard the leader's log, which is kept from the older of two snapshots on."""
        for _ in range(2):
            self.call(requests.snapshot(self.call(requests.set_key("k", "v"))), node=self.raft.id)
        self.run_until(lambda: self.raft.log.base_index > self.raft.log.last_index - 5, 30_000)

    def keep_writing(self, value=b"v", interval_ms=50):
        """Write at a fixed rate from now on, and return the list of the outcomes."""
        writer, scheduler, numbers = ScriptedClient(self.cluster, "writer"), self.cluster.scheduler, count()

        def write():
            writer.ask(requests.set_key(f"w{next(numbers) % 10}", value))
            scheduler.at(scheduler.now_us + 1000 * interval_ms, write)

        write()
        return writer.answers

    def start_spare(self):
        machine = self.cluster.add_machine(f"n{len(self.machines) + 1}", joins=True)
        machine.start()
        self.run_until(lambda: raft_of(machine))
        return machine

    def add(self, machine, learner):
        address = self.cluster.shared.addresses[machine.name]
        self.call(requests.add_member(machine.name, address.peer, address.client, learner))

    def ms_to_catch_up(self, machine, within_ms):
        """Return how long a node takes until it lacks nothing that was committed more than a second ago."""
        began_ms, goal = self.now_ms, self.raft.commit_index

        def has_goal():
            return raft_of(machine) and raft_of(machine).log.durable_index >= goal

        while self.ms_until(has_goal, began_ms + within_ms - self.now_ms) > 1_000:
            goal = self.raft.commit_index
        return self.now_ms - began_ms
