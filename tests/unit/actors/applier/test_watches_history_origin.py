"""An applier that has loaded a snapshot resumes the watch of a quiet key, unless it starts before a jump."""

import pytest

from tests.unit.actors.applier_harness import ApplierHarness
from tests.unit.statemachine.driver import one, resumed
from zraft.messages import Apply, Entry, EntryKind, TakeSnapshot
from zraft.protocol.codec import Op, encode_command
from zraft.protocol.levels import LEVEL_5
from zraft.protocol.wire.peers import pack_entries
from zraft.raft.membership import Membership
from zraft.statemachine import history

EPOCH = 9_000_017
JUMPS = {"advanced": {"base_revision": 7_321}, "restored": {"epoch": 9_500_029}}
QUIET = b"quiet"


def apply(scene, kind, data):
    index = scene.applier.machine.last_applied + 1
    scene.say(Apply(index, pack_entries([Entry(1, 100, kind, data)]), ()))


def configure(scene, epoch=EPOCH, **fields):
    apply(scene, EntryKind.CONFIG, Membership(7, {}, level=LEVEL_5, epoch=epoch, **fields).encode())


def write(scene, key):
    index = scene.applier.machine.last_applied + 1
    apply(scene, EntryKind.COMMAND, encode_command(EPOCH + 1, index, index - 1, Op.SET, key, b"value"))


@pytest.fixture
def scene(monkeypatch):
    """An applier whose only key is `QUIET`, and whose snapshots have only the end of the history."""
    monkeypatch.setattr(history, "SAVED_WEIGHT", 1)
    scene = ApplierHarness().begin()
    configure(scene)
    apply(scene, EntryKind.COMMAND, encode_command(0, 0, 0, Op.OPEN_SESSION))
    write(scene, QUIET)
    return scene


def write_and_restart(scene):
    """Return the machine that the applier has loaded from a snapshot."""
    for _ in range(13):
        write(scene, b"other")
    scene.say(TakeSnapshot(9, 0))
    scene.deliver()
    scene.restart()
    return scene.begin().applier.machine


def test_a_watch_resumes_before_the_history_of_the_snapshot(scene):
    written = scene.applier.machine.revision
    machine = write_and_restart(scene)
    assert machine.history.begin > written
    assert resumed(machine, written, *one(QUIET)).changes == []


@pytest.mark.parametrize("fields", JUMPS.values(), ids=JUMPS)
def test_a_watch_resumes_at_a_jump_but_not_before_it(scene, fields):
    configure(scene, **fields)
    (jumped_to,) = fields.values()
    machine = write_and_restart(scene)
    assert machine.history.begin > jumped_to
    assert resumed(machine, jumped_to - 1, *one(QUIET)).changes == []
    assert resumed(machine, jumped_to - 2, *one(QUIET)) is None


def test_an_unknown_origin_is_the_start_of_the_loaded_history(scene):
    configure(scene, provisional_id=7)
    machine = write_and_restart(scene)
    assert machine.history.origin == machine.history.begin < machine.revision
