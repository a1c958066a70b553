"""The phases of the consensus actor, and how each reacts to damage that log_writer reports."""

import pytest

from tests.unit.actors.consensus_scene import Scene, stored
from zraft.actors.consensus.actor import Starting
from zraft.actors.consensus.repair import Repair
from zraft.actors.consensus.running import Running
from zraft.bus.actor import RestartActor
from zraft.errors import DataDamaged
from zraft.messages import Arm, Damaged, Identity, LogRead, Recovered

DAMAGED = Damaged("a segment is missing", "", 9, 77, 78, ())


def test_all_phases_handle_the_same_messages():
    """A message that a phase omits would go to the handler of the phase before it."""
    starting, repair, running = (Scene(recovered=state).actor.phase for state in (None, DAMAGED, stored(3)))
    assert (type(starting), type(repair), type(running)) == (Starting, Repair, Running)
    assert set(starting.handlers()) == set(repair.handlers()) == set(running.handlers())


def test_a_log_that_opens_again_does_not_end_a_repair():
    scene = Scene(recovered=DAMAGED)
    with pytest.raises(DataDamaged, match=DAMAGED.reason):
        scene.say("log_writer", stored(3))


@pytest.mark.parametrize(("name", "kind"), [("transport", Identity), ("election_timer", Arm)])
def test_a_repair_configures_a_restarted_actor_again(name, kind):
    scene = Scene(recovered=DAMAGED)
    [first] = scene.context.taken_for(name)
    scene.restarted(name)
    assert type(first) is kind and scene.context.taken_for(name) == [first]


def test_a_running_node_reports_a_log_that_no_longer_opens():
    scene = Scene(recovered=stored(3))
    scene.restarted("log_writer")
    with pytest.raises(DataDamaged, match=DAMAGED.reason):
        scene.say("log_writer", DAMAGED)


def test_a_running_node_restarts_consensus_if_the_start_of_its_log_was_lost():
    scene = Scene(recovered=stored(3))
    scene.restarted("log_writer")
    with pytest.raises(RestartActor, match="start of the log"):
        scene.say("log_writer", Recovered((4, "n1"), (3, 3), 3, (), (), (), 9, 77))


def test_unreadable_entries_need_a_repair_only_if_the_applier_waits_for_them():
    scene = Scene().lead()
    scene.say("log_writer", LogRead("n3", 1, (), "checksum mismatch"))
    assert scene.actor.status()["role"] == "leader"
    with pytest.raises(DataDamaged, match="checksum mismatch"):
        scene.say("log_writer", LogRead(None, 1, (), "checksum mismatch"))
