"""Simulated clusters whose disks have a capacity: the default quota is reached first, and the log stays bounded."""

import pytest

from tests.unit.actors.simulated import NEVER_MS, Scene, ScriptedClient, actor, process_of
from tests.unit.fake_bus import deliver
from zraft.actors.applier import snapshot_taker
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.client import requests
from zraft.diagnosis import ClusterView, diagnose
from zraft.errors import QuotaExceeded
from zraft.messages import Quota, Reconfigure
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.sim.checks.availability import raft_of
from zraft.sim.options import Options
from zraft.storage.log.wal import SEGMENT_BYTES
from zraft.storage.volume import MIB, Volume

pytestmark = pytest.mark.slow

VOLUME_BYTES, QUOTA_BYTES, MEMORY_QUOTA_BYTES = 80 * MIB, 3 * MIB, 1_000 * MIB
VALUE = bytes(300_000)


class Volumes(Scene):
    def __init__(self, monkeypatch, nodes=3, level=HIGHEST_LEVEL, is_default_quota=True, size_bytes=VOLUME_BYTES):
        monkeypatch.setattr("zraft.sim.cluster.EagerPolicy", lambda entries: SnapshotPolicy())
        options = Options(
            nodes=nodes, spares=0, clients=0, faults=("kill-actor",), fault_interval_ms=NEVER_MS, sample_ms=100,
            segment_bytes=Volume(VOLUME_BYTES).segment_bytes(SEGMENT_BYTES), snapshot_keep=5_000,
            quota_bytes=MEMORY_QUOTA_BYTES, bootstrap_level=level,
        )  # fmt: skip
        super().__init__(1, options)
        shared = self.cluster.shared
        shared.quota = shared.quota._replace(is_default=is_default_quota)
        for machine in self.machines.values():
            machine.disk.capacity_bytes = size_bytes
        self.cluster.begin()
        self.client = ScriptedClient(self.cluster)
        self.ask(requests.set_key(b"ready", b""))

    def ask(self, *wanted):
        """Send requests concurrently, and return their errors."""
        answers = self.client.answers = []
        self.client.ask(*wanted)
        self.run_until(lambda: len(answers) == len(wanted), 30_000)
        return [error for _, error in answers if error]

    def fill(self, keys):
        return self.ask(*(requests.set_key(b"key %d" % number, VALUE) for number in range(keys)))

    def overwrite(self, total_bytes):
        for _ in range(total_bytes // (10 * len(VALUE))):
            assert not self.fill(10)

    def status(self, machine):
        status = {"node": machine.name}
        for name in "consensus", "applier", "log_writer", "snapshot_writer":
            status |= actor(machine, name).status()
        return status

    def problems(self):
        return {
            (each.name, each.node): str(each)
            for each in diagnose(ClusterView([*map(self.status, self.machines.values())]))
        }

    @property
    def quota_bytes(self):
        return self.status(self.pick("leader"))["quota_bytes"]


@pytest.mark.thorough
def test_the_quota_is_reached_first_and_grows_with_the_smallest_volume(monkeypatch):
    scene = Volumes(monkeypatch)
    assert raft_of(scene.pick("leader")).config_index == 1, "the first entry has the quota of every node"
    assert [type(error) for error in scene.fill(11)] == [QuotaExceeded]
    for name, machine in scene.machines.items():
        assert scene.quota_bytes == QUOTA_BYTES
        assert name in scene.problems()["quota_nearly_full", None]
        machine.disk.capacity_bytes = 150 * MIB
        scene.run_for(1_000)
    assert scene.quota_bytes == 10 * MIB
    assert not scene.fill(11) and not scene.problems()


def test_restarted_actors_know_the_volume(monkeypatch):
    scene = Volumes(monkeypatch, nodes=1)
    machine = scene.pick("leader")
    for name in "consensus", "applier", "snapshot_writer":
        process_of(machine).kill(name, 0)
        scene.run_for(50)
        assert actor(machine, "applier").taker.policy.bytes == Volume(VOLUME_BYTES).interval_bytes
    assert scene.quota_bytes == QUOTA_BYTES and raft_of(machine).config_index == 1


@pytest.mark.parametrize("settings", [{"is_default_quota": False}, {"size_bytes": 0}], ids=["configured", "no size"])
def test_a_configured_quota_and_an_unknown_size_change_nothing(monkeypatch, settings):
    scene = Volumes(monkeypatch, nodes=1, **settings)
    assert scene.quota_bytes == MEMORY_QUOTA_BYTES and not scene.problems()


@pytest.mark.slow
def test_a_reload_switches_between_a_configured_quota_and_that_of_the_volume(monkeypatch):
    scene = Volumes(monkeypatch, nodes=1)
    for message, expected in (
        (Reconfigure(Quota(50 * MIB, False)), 50 * MIB),
        (Reconfigure(Quota(MEMORY_QUOTA_BYTES, True)), QUOTA_BYTES),
    ):
        deliver(actor(scene.pick("leader"), "consensus"), "supervisor", message)
        scene.run_for(700)  # longer than the interval at which the volume is measured
        assert scene.quota_bytes == expected


@pytest.mark.thorough
def test_low_space_and_a_failed_snapshot_are_reported_until_there_is_room(monkeypatch):
    scene = Volumes(monkeypatch)
    assert not scene.fill(5)
    follower = scene.pick("follower")
    scene.run_until(lambda: scene.status(follower)["keys"] == 6)
    disk = follower.disk
    other_file = disk.create("/another program's file")
    disk.write(other_file, 0, [bytes(disk.free_bytes("") - MIB)])
    scene.client.ask(requests.snapshot(0), node=follower.name)
    scene.run_for(1_000)
    assert {*scene.problems()} == {("disk_space_low", follower.name), ("snapshot_failed", follower.name)}
    assert scene.quota_bytes == QUOTA_BYTES and not scene.ask(requests.set_key(b"new", b""))
    disk.close(other_file)
    disk.unlink("/another program's file")
    scene.run_for(1_000)
    assert not scene.problems() and scene.status(follower)["snapshot_failures"] == 1


def test_an_idle_node_repeats_a_failed_snapshot_if_its_file_system_reports_no_size(monkeypatch):
    scene = Volumes(monkeypatch, nodes=1, size_bytes=0)
    machine = scene.pick("leader")
    machine.disk.full_until_us = NEVER_MS * 1_000
    assert scene.ask(requests.snapshot(0))
    scene.run_for(1_000)
    assert {*scene.problems()} == {("snapshot_failed", machine.name)}
    machine.disk.full_until_us = 0
    scene.run_for(1_000)
    assert not scene.problems() and scene.status(machine)["snapshot_bytes"]


@pytest.mark.sample(1)
@pytest.mark.thorough
@pytest.mark.parametrize("slice_pause_ms", [snapshot_taker.SLICE_PAUSE_MS, 15], ids=["usual", "slow snapshots"])
def test_continuous_overwrites_never_fill_the_disk(monkeypatch, slice_pause_ms):
    monkeypatch.setattr(snapshot_taker, "SLICE_PAUSE_MS", slice_pause_ms)
    scene = Volumes(monkeypatch, nodes=1)
    scene.overwrite(VOLUME_BYTES + 10 * MIB)
    assert not scene.cluster.counts["full-disk"]
    assert scene.status(scene.pick("leader"))["snapshot_bytes"] < QUOTA_BYTES + 4.5 * MIB, "its history is limited"


@pytest.mark.long
@pytest.mark.thorough
def test_the_log_that_is_retained_for_a_follower_never_fills_the_disk(monkeypatch):
    scene = Volumes(monkeypatch)
    follower = scene.pick("follower")
    follower.disk.stalled_until_us = scene.cluster.scheduler.now_us + 3_000_000  # it still answers heartbeats
    scene.overwrite(VOLUME_BYTES + 10 * MIB)
    last_index = raft_of(scene.pick("leader")).commit_index
    scene.run_until(lambda: scene.status(follower)["last_applied"] >= last_index, 20_000)
    assert not scene.cluster.counts["full-disk"]


def shrink_and_restart(scene, machine):
    machine.crash(power=False)
    machine.disk.capacity_bytes = 60 * MIB
    machine.start()


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_volume_that_reports_a_smaller_size_warns_and_an_operator_can_lower_the_quota(monkeypatch, caplog, role):
    scene = Volumes(monkeypatch, nodes=1 if role == "leader" else 3)
    assert not scene.fill(4)
    machine = scene.pick(role)
    shrink_and_restart(scene, machine)
    scene.run_for(1_500)
    assert scene.quota_bytes == QUOTA_BYTES and not scene.fill(5)
    assert "room for a quota of only 1,048,576 bytes" in scene.problems()["volume_too_small", machine.name]
    assert caplog.text.count("but the quota stays") == 1
    deliver(actor(machine, "consensus"), "supervisor", Reconfigure(Quota(2 * MIB, False)))
    scene.run_for(700)
    assert scene.quota_bytes == 2 * MIB


@pytest.mark.parametrize(("is_automatic", "expected"), [(True, QUOTA_BYTES), (False, MIB)])
def test_only_an_operator_s_replacement_lowers_the_quota(monkeypatch, is_automatic, expected):
    monkeypatch.setattr("zraft.sim.cluster.REPAIRS_PER_DAY", int(is_automatic))
    scene = Volumes(monkeypatch)
    machine = scene.pick("follower")
    machine.crash(power=False)
    machine.disk.damage(f"/{machine.name}/{max(machine.disk.list_directory(f'/{machine.name}'), key=is_log)}", None)
    scene.cluster.invariants.disk_models[machine.name].is_damaged = True
    shrink_and_restart(scene, machine)
    scene.run_for(500)
    if not is_automatic:
        assert scene.status(machine)["own_quota_bytes"] == MIB
        assert not scene.ask(requests.replace_member(machine.name, None, None))
    scene.run_for(1_500)
    assert scene.status(machine)["role"] == "follower" and scene.quota_bytes == expected


def is_log(name):
    return name.endswith(".wal")
