"""The checks of bounds and rest fail when they should. Mutants cover the removal of log, and a full disk's queue."""

import pytest

from tests.unit.actors.simulated import OPTIONS, Scene, actor, process_of
from zraft.actors.snapshot_writer import PartialFile, SnapshotWriter
from zraft.bus.delivery import control_envelope
from zraft.flow.limits import CREDIT_MESSAGES
from zraft.messages import MeasureVolume
from zraft.sim.violation import Violation

CALM = OPTIONS._replace(think_ms=50, snapshot_entries=1_000_000, calm_ms=1_000)


@pytest.mark.slow
@pytest.mark.parametrize("other_bytes", [0, 1])
def test_only_other_files_excuse_a_full_volume(other_bytes):
    scene = Scene(1, CALM._replace(volume_bytes=(1 << 20,))).begin()
    machine = scene.pick("follower")
    machine.disk.capacity_bytes, machine.disk.other_bytes = machine.disk.used_bytes, other_bytes
    if other_bytes:
        scene.run_for(2_000)
        assert actor(machine, "log_writer").full
    else:
        with pytest.raises(Violation, match="overwrites do not fill a volume"):
            scene.run_for(2_000)


@pytest.mark.slow
def test_a_mailbox_is_bounded():
    scene = Scene(1, CALM).begin()
    for _ in range(2 * CREDIT_MESSAGES + 1):
        process_of(scene.pick("leader")).deliver("snapshot_writer", control_envelope("consensus", MeasureVolume()))
    with pytest.raises(Violation, match="queues are bounded: .* to snapshot_writer"):
        scene.cluster.poll()


@pytest.mark.parametrize(
    ("sign", "leave"),
    [
        ("reports snapshot_error", lambda node: node("snapshot_writer").errors.update(received=(1, "no space"))),
        ("reports snapshots_unfinished", lambda node: node("snapshot_writer").unfinished.update(local=PartialFile())),
        ("waits for a read", lambda node: setattr(node("consensus").raft.applying, "is_reading", True)),
    ],
)
def test_a_stale_note_is_found_although_every_client_is_served(monkeypatch, sign, leave):
    monkeypatch.setattr(SnapshotWriter, "abandon", lambda *arguments: None)
    scene = Scene(1, CALM).begin()
    machine = scene.pick("follower")
    leave(machine.actor)
    with pytest.raises(Violation, match=f"come to rest, but {machine.name} {sign};"):
        scene.finish()
