"""A load below the capacity is served again soon after a backlog, however that arose. The times are virtual.

The callers do not wait for each other, like the handlers of a web server. So nothing but the cluster's spare capacity
removes a backlog, and any work that the backlog itself causes can make it permanent.
"""

from itertools import cycle

import pytest

from tests.simulation.slow_scene import SlowScene
from tests.unit.actors.simulated import ScriptedClient, process_of
from zraft import txn
from zraft.actors.applier.reads import Reads
from zraft.client import requests
from zraft.client.txn import read
from zraft.protocol.codec import Query

pytestmark = pytest.mark.slow

CLIENTS = 30
TIMEOUT_SECONDS = 5  # the default
RECOVERY_MS = 15_000
WRITE = requests.set_key("k", bytes(20_000))
WRITES_PER_SECOND = 15  # 70% of what the disks carry, because they write each byte twice
DISK_BYTES_PER_SECOND = 900_000
SCAN = requests.query("scan", len, Query.READ, 0, 1 << 20, *read("s/", order=txn.entry.mod_revision, limit=1))
SCANS_PER_SECOND = 15
STEP_US = 2_000


class LoadedScene(SlowScene):
    """`offered` counts the calls that were started."""

    def __init__(self, is_forwarded=False, segment_bytes=1 << 20):
        super().__init__(segment_bytes=segment_bytes)
        names = [f"c{number}" for number in range(CLIENTS)]
        if is_forwarded:
            self.cluster.shared.cut_from_leader.update(names)
        self.clients = [ScriptedClient(self.cluster, name, TIMEOUT_SECONDS) for name in names]
        self._round_robin = cycle(self.clients)
        for client in self.clients:
            client.ask(requests.set_key("k", "v"))
        self.run_until(lambda: self.successes() == CLIENTS)
        self.offered = 0

    def successes(self):
        return sum(error is None for client in self.clients for _, error in client.answers)

    def failures(self):
        return sum(error is not None for client in self.clients for _, error in client.answers)

    def offer(self, request, per_second, duration_ms):
        """Start calls at a steady rate. Return how many succeeded meanwhile, as a share of those."""
        before, count = self.successes(), per_second * duration_ms // 1000
        for _ in range(count):
            next(self._round_robin).ask(request)
            self.run_for(1000 / per_second)
        self.offered += count
        return (self.successes() - before) / count

    def check_recovery(self, request, per_second):
        """Writes finish in batches, so the share that `offer` returns varies by a tenth in a shorter time."""
        self.offer(request, per_second, RECOVERY_MS)
        failures = self.failures()
        assert self.offer(request, per_second, 8_000) > 0.9
        assert self.failures() == failures


def hang_disks(scene):
    for machine in scene.machines.values():
        machine.disk.stalled_until_us = scene.cluster.scheduler.now_us + 4_000_000
    scene.offer(WRITE, WRITES_PER_SECOND, 4_000)


def restart_nodes(scene):
    for machine in scene.machines.values():
        machine.crash(power=False)
    scene.offer(WRITE, WRITES_PER_SECOND, 3_000)
    for machine in scene.machines.values():
        machine.start()


def write_burst(scene):
    scene.offer(WRITE, 5 * WRITES_PER_SECOND, 1_000)


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("trigger", "is_forwarded"), [(hang_disks, False), (hang_disks, True), (restart_nodes, False), (write_burst, False)]
)
def test_writes_recover(trigger, is_forwarded):
    scene = LoadedScene(is_forwarded)
    for machine in scene.machines.values():
        machine.disk.bytes_per_second = DISK_BYTES_PER_SECOND
    first_index = scene.raft.log.last_index
    assert scene.offer(WRITE, WRITES_PER_SECOND, 3_000) == 1  # the slower disks cause pauses for about two seconds
    trigger(scene)
    scene.check_recovery(WRITE, WRITES_PER_SECOND)
    assert scene.raft.log.last_index - first_index < 1.15 * scene.offered


def test_writes_enter_the_log_once_although_syncs_take_half_a_second():
    scene = LoadedScene(segment_bytes=1 << 22)  # the syncs of a new segment would cause an election
    scene.slow_down(sync_ms=500)
    first_index = scene.raft.log.last_index
    scene.offer(WRITE, per_second=10, duration_ms=10_000)
    scene.run_until(lambda: scene.successes() == CLIENTS + scene.offered)
    assert scene.raft.log.last_index - first_index == scene.offered


def test_long_reads_recover_from_a_burst(monkeypatch):
    scene = LoadedScene()
    scene.call(*(requests.set_key(f"s/{number}", "v") for number in range(20)))
    slot, advance = process_of(scene.pick("leader")).slots["applier"], Reads._advance

    def advance_slowly(*arguments):  # a simulated actor otherwise computes in no time
        slot.busy_until_us = max(slot.busy_until_us, scene.cluster.scheduler.now_us) + STEP_US
        return advance(*arguments)

    monkeypatch.setattr(Reads, "_advance", advance_slowly)
    assert scene.offer(SCAN, SCANS_PER_SECOND, 2_000) > 0.8
    scene.offer(SCAN, 5 * SCANS_PER_SECOND, 1_000)
    scene.check_recovery(SCAN, SCANS_PER_SECOND)
