"""A node removes the log that it does not need, and a full disk makes nothing grow."""

import pytest

from tests.unit.actors.compacted_logs import SHORT, follower, install, log, saved
from tests.unit.actors.consensus_harness import ConsensusHarness
from tests.unit.actors.log_writer_harness import FULL, PAYLOAD, append, compact, grown, large
from tests.unit.actors.simulated import OPTIONS, Scene, actor, files, model_of
from tests.unit.fake_bus import encoded
from zraft.actors import log_writer
from zraft.actors.consensus.recovery import log_from
from zraft.messages import (
    Append,
    Appended,
    AppendEntries,
    CompactLog,
    DiskFullChanged,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    SpeedNotice,
)
from zraft.storage.log.wal import WriteAheadLog


def segments(scene):
    return [name for name in scene.disk.names if name.endswith(".wal")]


def compactions(scene):
    return [message.through for message in scene.context.taken_for("log_writer") if type(message) is CompactLog]


# --- an installed snapshot


@pytest.mark.parametrize("index", [5, 100], ids=["conflicting", "ahead"])
def test_a_reset_removes_the_log_that_it_replaces(index):
    scene = grown()
    scene.say(append(21, reset=(index, 4)))
    compact(scene)
    assert len(segments(scene)) == 1
    scene.restart(2)
    assert scene.recover().base == (index, 4)


def test_a_reset_makes_room_for_itself_behind_a_write_that_does_not_fit():
    scene = grown()
    scene.disk.fail("write", FULL)
    assert scene.say(large(3, sequence=21)._replace(hard_state=(5, "n2"))) == [("consensus", DiskFullChanged(True))]
    scene.say(large(101, sequence=22)._replace(reset=(100, 1)))
    compact(scene)
    [last_of_the_old_log] = segments(scene)
    scene.disk.heal()
    assert scene.wake() == [("consensus", Appended(22)), ("consensus", DiskFullChanged(False))]
    compact(scene)
    assert last_of_the_old_log not in segments(scene)
    scene.restart(2)
    recovered = scene.recover()
    assert (recovered.base, recovered.last_index, recovered.hard_state) == ((100, 1), 101, (5, "n2"))


def test_compaction_beyond_the_end_waits_for_the_reset():
    """Consensus asks for that if the log has damage, or if the log writer restarts before it has written the reset."""
    scene = grown()
    compact(scene, 100)
    scene.restart(2)
    assert (len(segments(scene)), scene.recover().last_index) == (1, 20)


# --- restarts


def test_the_size_of_the_log_is_known_after_a_restart(monkeypatch):
    monkeypatch.setattr(log_writer, "MARK_BYTES", 2 * len(PAYLOAD))
    scene = grown(5)
    scene.say(Append(6, None, ((6, 3, 1, 5 * PAYLOAD, False),), (), None), large(9))
    scene.restart(2)
    assert scene.recover().marks == (2, 4, 8, 8, 8)
    assert log_from(encoded(log(80, 120)._replace(marks=(90, 100, 110)))).index_before(115, 1) == 110


def test_compaction_resumes_after_a_restart_of_either_actor():
    scene = ConsensusHarness(recovered=log(80, 120), applied=100, snapshot=saved(100, older=80))
    assert compactions(scene) == [80]
    scene.restarted("log_writer")
    scene.say("log_writer", log(70, 120))
    assert compactions(scene) == [80]


@pytest.mark.slow
def test_a_node_removes_the_log_that_an_earlier_run_has_left(monkeypatch):
    scene = Scene(1, OPTIONS._replace(snapshot_entries=40)).begin()
    scene.serve(30)
    machine = scene.pick("follower")
    with monkeypatch.context() as patch:
        scene.cut_off(machine)
        scene.serve(300)
        for client in scene.cluster.clients.values():
            client.stop()
        patch.setattr(WriteAheadLog, "compact", lambda log, through: False)
        scene.cluster.network.heal()
        scene.run_until(lambda: actor(machine, "log_writer").log.base[0] > 100)
        machine.crash(power=False)
    oldest, *_, newest = files(machine, ".wal")
    scene.cut_off(machine)
    machine.start()
    scene.run_for(100)
    assert oldest not in files(machine) and newest in files(machine)


@pytest.mark.slow
def test_a_node_that_cannot_start_keeps_the_segments_before_the_damage():
    """Its log then opens with its base after the damage, but `salvage` needs the entries before that."""
    scene = Scene(1, OPTIONS._replace(nodes=1, snapshot_entries=1_000_000)).begin()
    [machine] = scene.machines.values()
    scene.serve(30)
    machine.crash(power=False)
    machine.start()
    scene.serve(50)
    log = actor(machine, "log_writer").log
    _, (first_of_second_term, _) = log.term_runs()
    machine.crash(power=False)
    machine.disk.damage(files(machine, ".wal")[log._index.segment_of(first_of_second_term) - 1], None)
    model_of(scene, machine).is_damaged = True
    before = files(machine, ".wal")
    machine.start()
    scene.run_until(lambda: machine.given_up)
    assert files(machine, ".wal") == before


# --- a former leader


@pytest.mark.parametrize("event", ["none", "full disk", "new leader"])
def test_a_former_leader_removes_the_log_that_it_has_retained(event):
    scene = ConsensusHarness(recovered=log(80, 120), applied=120, snapshot=saved(90, older=80), settings=SHORT)
    scene.elect("n2")
    scene.say("snapshot_writer", saved(110, older=100))
    scene.raft.become_follower(5, None, "it has lost its quorum")
    scene.taken()
    if event == "full disk":
        scene.say("log_writer", DiskFullChanged(True))
    elif event == "new leader":
        scene.peers_say(("n2", Heartbeat(6, 0, 0)))
    scene.tick()
    assert compactions(scene) == ([] if event == "none" else [100]), "without a successor, it may lead again"


# --- queues


def test_nothing_queues_up_behind_a_full_disk():
    scene = follower(5)
    scene.peers_say(("n3", Heartbeat(6, 5, 0)))
    [blocked] = scene.writes()
    scene.say("log_writer", DiskFullChanged(True))
    for term in range(6, 50):
        scene.peers_say(("n3", Heartbeat(term, 5, 0)))
        scene.peers_say(("n3", AppendEntries(term, 5, 3, 5, (Entry(term, 0, EntryKind.NOOP, b""),))))
    assert (scene.writes(), {type(message) for _, message in scene.to_peers()}) == ([], {SpeedNotice})
    scene.say("log_writer", Appended(blocked.sequence), DiskFullChanged(False))
    [write] = scene.writes()
    assert (write.hard_state, [run[:3] for run in write.runs], write.responses) == ((49, None), [(6, 1, 49)], ())
    scene.peers_say(("n3", Heartbeat(49, 5, 7)))
    assert scene.to_peers() == [], "the term is not durable yet"
    assert scene.sync() == [("n3", HeartbeatResponse(49, 7))]


def test_a_reset_reaches_a_log_writer_whose_disk_is_full():
    scene = follower(5)
    scene.say("log_writer", DiskFullChanged(True))
    install(scene, 100)
    assert [write.reset for write in scene.writes()] == [(100, 3)]
