"""The phases of the consensus actor, and how each reacts to damage that log_writer reports."""

import pytest

from tests.unit.actors.consensus_harness import (
    FRESH,
    NO_SNAPSHOT,
    NOT_LEADER,
    OK,
    ConsensusHarness,
    applied_response,
    stored,
)
from zraft.actors.consensus.actor import Starting
from zraft.actors.consensus.repair import Repair
from zraft.actors.consensus.running import Running
from zraft.bus.actor import RestartActor
from zraft.errors import DataDamaged
from zraft.messages import (
    Arm,
    ChangeMembers,
    Damaged,
    HandedOver,
    HandOver,
    Identity,
    LogRead,
    Propose,
    Quota,
    Read,
    ReadInTerm,
    Reconfigure,
    Recovered,
    TermRequest,
    TransferLeadership,
    VolumeMeasured,
    Watch,
)
from zraft.storage.volume import Volume

DAMAGED = Damaged("a segment is missing", "", 9, 77, 78, ())
TOKEN = 7
ROWS = ((TOKEN, b"request"),)
MIB = 1 << 20


@pytest.fixture(params=[None, DAMAGED, stored(3)], ids=["starting", "repair", "running"])
def any_phase(request):
    """A node that does not lead."""
    scene = ConsensusHarness(recovered=request.param)
    scene.taken()
    return scene


def started_after(*messages):
    """Return a running node that received these (sender, message) pairs while it was starting."""
    scene = ConsensusHarness(recovered=None)
    for sender, message in messages:
        scene.say(sender, message)
    scene.say("log_writer", FRESH)
    scene.say("snapshot_writer", NO_SNAPSHOT)
    return scene


def test_all_phases_handle_the_same_messages():
    """A message that a phase omits would go to the handler of the phase before it."""
    starting, repair, running = (ConsensusHarness(recovered=state).actor.phase for state in (None, DAMAGED, stored(3)))
    assert (type(starting), type(repair), type(running)) == (Starting, Repair, Running)
    assert set(starting.handlers()) == set(repair.handlers()) == set(running.handlers())


@pytest.mark.parametrize(
    "message",
    [
        Propose(ROWS),
        Read(ROWS),
        ReadInTerm(ROWS),
        Watch(ROWS),
        ChangeMembers(TOKEN, b"{}"),
        TransferLeadership(TOKEN, ""),
    ],
    ids=lambda message: type(message).__name__,
)
def test_every_phase_rejects_requests_for_the_leader(any_phase, message):
    any_phase.say("frontend", message)
    assert any_phase.responses() == [(TOKEN, NOT_LEADER, b"")]


def test_every_phase_responds_to_a_term_request(any_phase):
    any_phase.say("frontend", TermRequest((TOKEN,)))
    assert [(token, status) for token, status, _ in any_phase.responses()] == [(TOKEN, OK)]


@pytest.mark.parametrize(("sender", "request_to_stop"), [("supervisor", HandOver()), ("log_writer", HandedOver())])
def test_every_phase_lets_the_node_stop(any_phase, sender, request_to_stop):
    any_phase.say(sender, request_to_stop)
    next_actor = "supervisor" if any_phase.actor.raft is None else "log_writer" if sender == "supervisor" else "applier"
    assert [type(message) for message in any_phase.context.taken_for(next_actor)] == [HandedOver]


@pytest.mark.parametrize("is_default", [False, True])
def test_a_quota_and_a_volume_that_arrive_during_startup_reach_the_configuration(is_default):
    """The supervisor repeats a reload to a restarted consensus, which is then still starting."""
    scene = started_after(
        ("snapshot_writer", VolumeMeasured(500 * MIB, 500 * MIB)),
        ("supervisor", Reconfigure(Quota(900 * MIB, is_default))),
        ("applier", applied_response(0)),
    )
    scene.raft.on_levels((peer, scene.raft.settings.level) for peer in scene.raft.peers)
    assert scene.raft.is_fit_to_lead()
    scene.elect()
    expected_bytes = Volume().grown_to(500 * MIB).quota_bytes if is_default else 900 * MIB
    assert scene.raft.membership.quotas == {"n1": expected_bytes}


def test_a_log_that_opens_again_does_not_end_a_repair():
    scene = ConsensusHarness(recovered=DAMAGED)
    with pytest.raises(DataDamaged, match=DAMAGED.reason):
        scene.say("log_writer", stored(3))


@pytest.mark.parametrize(("name", "kind"), [("transport", Identity), ("election_timer", Arm)])
def test_a_repair_configures_a_restarted_actor_again(name, kind):
    scene = ConsensusHarness(recovered=DAMAGED)
    [first] = scene.context.taken_for(name)
    scene.restarted(name)
    assert type(first) is kind and scene.context.taken_for(name) == [first]


def test_a_running_node_reports_a_log_that_no_longer_opens():
    scene = ConsensusHarness(recovered=stored(3))
    scene.restarted("log_writer")
    with pytest.raises(DataDamaged, match=DAMAGED.reason):
        scene.say("log_writer", DAMAGED)


def test_a_running_node_restarts_consensus_if_the_start_of_its_log_was_lost():
    scene = ConsensusHarness(recovered=stored(3))
    scene.restarted("log_writer")
    with pytest.raises(RestartActor, match="start of the log"):
        scene.say("log_writer", Recovered((4, "n1"), (3, 3), 3, (), (), (), 9, 77))


def test_unreadable_entries_need_a_repair_only_if_the_applier_waits_for_them():
    scene = ConsensusHarness().lead()
    scene.say("log_writer", LogRead("n3", 1, (), "checksum mismatch"))
    assert scene.actor.status()["role"] == "leader"
    with pytest.raises(DataDamaged, match="checksum mismatch"):
        scene.say("log_writer", LogRead(None, 2, (), "checksum mismatch"))
