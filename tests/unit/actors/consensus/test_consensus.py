"""The consensus actor: recovery, restarts of other actors, disk handling and ticks."""

from itertools import permutations

import pytest

from tests.unit.actors.consensus_harness import (
    FRESH,
    NO_SNAPSHOT,
    NOT_LEADER,
    UNKNOWN,
    ConsensusHarness,
    applied_response,
    members,
    propose,
    stored,
)
from tests.unit.fake_bus import deliver
from zraft.messages import (
    Appended,
    AppendEntries,
    AppendResponse,
    Applied,
    Arm,
    DiskFullChanged,
    Endpoints,
    Entry,
    EntryKind,
    HandedOver,
    HandOver,
    Heartbeat,
    Identity,
    Inbound,
    LogRead,
    Read,
    ReadLog,
    Recover,
    Recovered,
    RequestVote,
    Responses,
    SaveClusterId,
    ServeFrom,
    StatusRequest,
    StatusResponse,
    Tick,
    TransferLeadership,
    VoteResponse,
)
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.wire.peers import EntriesCache, pack_entries, pack_peer, unpack_entries, unpack_peer
from zraft.raft import Membership, RaftRole, Settings

PEERS = {"n2": ("peer 2", 0), "n3": ("peer 3", 0)}

# --- recovery


@pytest.fixture
def scene():
    return ConsensusHarness().lead()


def test_consensus_is_inactive_until_both_writers_have_responded():
    scene = ConsensusHarness(recovered=None)
    scene.peers_say(("n2", RequestVote(5, 0, 0, False, False)))
    scene.tick(10_000)
    scene.say("log_writer", Appended(1), LogRead("n2", 1, ()), DiskFullChanged(True))
    scene.say("frontend", propose(1), Read(((2, b"q"),)), TransferLeadership(3, "n2"))
    assert scene.taken() == [
        ("frontend", Responses(((1, NOT_LEADER, b""), (2, NOT_LEADER, b""), (3, NOT_LEADER, b""))))
    ]
    scene.say("frontend", StatusRequest(4))
    assert scene.taken() == [("frontend", StatusResponse(4, {"role": "recovering"}))]
    scene.say("supervisor", HandOver())
    assert scene.taken() == [("supervisor", HandedOver())]
    scene.say("log_writer", FRESH)
    assert scene.actor.raft is None
    assert scene.taken() == []
    scene.say("applier", applied_response(0))
    assert scene.actor.raft is None, "the applier's response is not enough"
    assert scene.taken() == []
    scene.say("snapshot_writer", NO_SNAPSHOT)
    assert scene.actor.raft is not None


@pytest.mark.parametrize("order", list(permutations(("log_writer", "snapshot_writer", "applier"))), ids="-".join)
def test_recovery_completes_in_any_order_of_responses(order):
    scene = ConsensusHarness(recovered=None)
    answers = {"log_writer": FRESH, "snapshot_writer": NO_SNAPSHOT, "applier": applied_response(0)}
    for name in order:
        scene.say(name, answers[name])
    assert scene.raft.applying.is_ready
    assert scene.taken() == [
        ("transport", Identity(0, 77, False, PEERS)),
        ("frontend", Endpoints(("client 1", "client 2", "client 3"), 0)),
        ("applier", ServeFrom(0, is_leaderless=True)),
        ("election_timer", Arm(Settings().heartbeat_ms // 2)),
    ]


def test_consensus_starts_as_a_follower_from_the_recovered_state():
    scene = ConsensusHarness(recovered=stored(5), applied=3)
    raft = scene.raft
    assert (raft.role, raft.current_term, raft.voted_for) == (RaftRole.FOLLOWER, 4, "n1")
    assert (raft.log.last_index, raft.commit_index, raft.applying.applied_index) == (5, 3, 3)
    assert scene.taken()[0] == ("transport", Identity(9, 77, False, PEERS))


def test_a_leader_appends_an_entry_at_the_reported_lease_expiry(scene):
    scene.tick(Settings().longest_tick_ms)  # log time has not advanced yet
    last = scene.raft.log.last_index
    scene.say("applier", Applied(last, 0, 0, lease_ends_ms=scene.raft.leader.log_now_ms + 50))
    scene.tick(50)
    assert scene.raft.log.last_index == last + 1


@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_pause_does_not_pass_the_reported_expiry_of_a_renewable_lease(scene, has_restarted):
    scene.tick()
    ends_ms = scene.raft.leader.log_now_ms + 113
    if has_restarted:
        scene.restarted("applier")
    scene.say("applier", Applied(scene.raft.log.last_index, 0, has_restarted, renewable_ends_ms=ends_ms))
    scene.tick(217)
    assert scene.raft.leader.log_now_ms < ends_ms


def test_the_log_clock_does_not_start_at_the_time_of_a_stale_tick(scene):
    before_ms = scene.raft.leader.log_now_ms
    scene.clock.now_ms += 61
    scene.say("election_timer", Tick(scene.clock.now_ms - 59))
    scene.tick(13)
    assert scene.raft.leader.log_now_ms == before_ms + 13


@pytest.mark.parametrize(("voted_for", "granted"), [(None, True), ("n2", False)])
def test_a_recovered_vote_prevents_a_second_vote_in_the_same_term(voted_for, granted):
    scene = ConsensusHarness(recovered=stored(5, voted_for=voted_for))
    scene.taken()
    scene.peers_say(("n3", RequestVote(4, 9, 3, False, True)))
    assert [*scene.to_peers(), *scene.sync()] == [("n3", VoteResponse(4, granted, False))]


# --- restarts of other actors


def test_lost_writes_are_resent_once_a_restarted_log_writer_has_recovered(scene):
    scene.say("frontend", propose(1))
    [lost] = scene.writes()
    scene.restarted("log_writer")
    scene.say("frontend", propose(2))
    assert scene.context.taken_for("log_writer") == [Recover()]
    head = (1, 1, 1, pack_entries([scene.raft.log.slice(1, 1)[0]]), True)
    scene.say("log_writer", Recovered((1, "n1"), (0, 0), 1, ((1, 1),), (head,), (head,), 0, 77))
    [write] = scene.writes()
    assert write.sequence > lost.sequence
    assert write.hard_state == (1, "n1")
    assert [(first, count) for first, count, *_ in write.runs] == [(2, 2)]
    assert scene.raft.log.durable_index == 1
    scene.say("log_writer", Appended(write.sequence))
    assert scene.raft.log.durable_index == 3


def test_recovery_survives_a_log_writer_restart():
    scene = ConsensusHarness(recovered=None)
    scene.restarted("log_writer")
    assert scene.taken() == [("log_writer", Recover())]
    scene.say("log_writer", FRESH)
    scene.say("snapshot_writer", NO_SNAPSHOT)
    assert scene.raft is not None


def test_entries_are_replayed_once_a_restarted_applier_has_reported_its_index(scene):
    scene.say("frontend", propose(1))
    scene.restarted("applier")
    scene.commit_all()
    assert scene.context.taken_for("applier") == []
    scene.restarted("applier")
    assert scene.context.taken_for("applier") == [Recover(), ServeFrom(2)]
    scene.say("applier", applied_response(0))
    [apply] = scene.apply()
    assert apply.first_index == 1
    assert len(unpack_entries(apply.entries)) == 2
    assert apply.tokens == ((2, 1),), "the pending request still gets its response"
    scene.say("frontend", propose(2))
    scene.commit_all()
    assert scene.raft.applying.applied_index == 3


def test_an_applier_restart_during_recovery_invalidates_its_response():
    scene = ConsensusHarness(recovered=None)
    scene.say("applier", applied_response(7))
    scene.restarted("applier")
    scene.say("log_writer", stored(9))
    scene.say("snapshot_writer", NO_SNAPSHOT)
    assert not scene.raft.applying.is_ready, "the previous incarnation's state is gone"
    assert scene.raft.commit_index == 0
    scene.say("applier", applied_response(0))
    assert scene.raft.applying.is_ready


def test_a_restarted_transport_or_timer_is_configured_again(scene):
    scene.restarted("transport")
    cluster_id = scene.raft.membership.cluster_id
    assert scene.taken() == [("transport", Identity(cluster_id, 77, False, PEERS))]
    scene.restarted("election_timer")
    assert scene.taken() == [("election_timer", Arm(50))]


def test_the_timer_ticks_twice_as_often_without_a_leader_and_stops_on_a_follower():
    scene = ConsensusHarness()
    assert scene.context.taken_for("election_timer") == [Arm(25)]
    for _ in range(2):  # no peer has sent anything yet
        scene.tick()
        assert scene.context.taken_for("election_timer") == []
    scene.lead()
    assert scene.actor.phase.ticks.interval_ms == 50
    scene.peers_say(("n2", Heartbeat(2, 0, 0)))
    assert scene.actor.phase.ticks.interval_ms is None


def test_nothing_is_announced_before_recovery():
    scene = ConsensusHarness(recovered=None)
    scene.restarted("transport")
    scene.restarted("election_timer")
    assert scene.taken() == []


def test_a_frontend_restart_drops_pending_requests(scene):
    scene.say("frontend", propose(1), TransferLeadership(2, "n3"))
    scene.restarted("frontend")
    scene.sync()
    scene.peers_say(("n2", AppendResponse(1, True, 2, 0, 0)))
    [apply] = scene.apply()
    assert apply.tokens == ()
    scene.peers_say(("n3", Heartbeat(2, 0, 0)))
    assert scene.responses() == []


# ---- disk ----------------------------------------------------------------------------------------------------------


def test_the_vote_goes_with_the_write_that_makes_it_durable():
    scene = ConsensusHarness(recovered=stored(2))
    scene.taken()
    scene.peers_say(("n2", RequestVote(5, 9, 3, False, False)))
    assert scene.to_peers() == []
    [write] = scene.writes()
    assert write.hard_state == (5, "n2")
    assert [(peer, unpack_peer(body)) for peer, _, body in write.responses] == [("n2", VoteResponse(5, True, False))]


def test_a_leader_with_a_full_disk_steps_down(scene):
    scene.say("frontend", propose(1))
    scene.say("log_writer", DiskFullChanged(True))
    assert scene.raft.role is RaftRole.FOLLOWER
    assert scene.responses() == [(1, UNKNOWN, b"")]
    scene.say("log_writer", DiskFullChanged(False))
    assert not scene.raft.writing.is_full


def test_the_cluster_id_is_saved_once_it_is_committed():
    scene = ConsensusHarness()
    scene.lead()
    other = ConsensusHarness(recovered=stored(2, cluster_id=0))
    other.taken()
    other.tick()
    other.peers_say(("n2", AppendEntries(4, 2, 3, 2, ())))
    assert ("log_writer", SaveClusterId(9)) in other.taken()
    other.tick()
    assert SaveClusterId(9) not in other.context.taken_for("log_writer")
    assert scene.actor.phase.announcer.cluster_id == scene.raft.membership.cluster_id


def test_entries_not_in_memory_are_read_from_disk_for_the_applier():
    """Only the last entry is in memory, and the batch on disk starts before the first entry needed."""
    entries = [Entry(3, 0, EntryKind.CONFIG, Membership(9, members(3)).encode())]
    entries += [Entry(3, 0, EntryKind.COMMAND, b"%d" % index) for index in range(2, 6)]
    head, tail = (1, 4, 3, pack_entries(entries[:4]), True), (5, 1, 3, pack_entries(entries[4:]), False)
    scene = ConsensusHarness(recovered=Recovered((4, None), (0, 0), 5, ((1, 3),), (head,), (tail,), 9, 77), applied=2)
    scene.tick()
    scene.peers_say(("n2", AppendEntries(4, 5, 3, 5, ())))
    reads = [message for message in scene.context.taken_for("log_writer") if type(message) is ReadLog]
    assert [(read.peer, read.first_index) for read in reads] == [(None, 3)]
    scene.say("log_writer", LogRead(None, 3, (head,)))
    assert [(apply.first_index, unpack_entries(apply.entries)) for apply in scene.apply()] == [
        (3, entries[2:4]),
        (5, entries[4:]),
    ]


# ---- time and peers ------------------------------------------------------------------------------------------------


def test_peer_messages_are_handled_before_the_tick():
    """After a stall, a queued heartbeat must prevent the election that the tick would start."""
    scene = ConsensusHarness(recovered=stored(2))
    scene.tick()
    scene.taken()
    for _ in range(60):
        scene.clock.now_ms += 12
        deliver(scene.actor, "election_timer", Tick(scene.clock.now_ms))
        scene.peers_say(("n2", Heartbeat(5, 0, 0)))
    assert scene.raft.role is RaftRole.FOLLOWER
    assert scene.raft.leader_id == "n2"


def test_only_the_last_tick_of_a_batch_counts():
    scene = ConsensusHarness(recovered=stored(2))
    scene.tick()
    deliver(scene.actor, "election_timer", Tick(scene.clock.now_ms + 5))
    deliver(scene.actor, "election_timer", Tick(scene.clock.now_ms + 9))
    scene.actor.end_batch()
    assert scene.raft.now_ms == scene.clock.now_ms + 9


def test_undecodable_messages_are_dropped_and_counted():
    scene = ConsensusHarness()
    body = pack_peer(RequestVote(5, 0, 0, True, False), EntriesCache())
    scene.taken()
    scene.say("transport", Inbound((("n2", 0, 0, (b"\xc1", body)), ("n3", 0, 0, (b"\x91\x00",)))))
    assert [peer for peer, _ in scene.to_peers()] == ["n2"]
    scene.say("frontend", StatusRequest(1))
    [response] = scene.context.taken_for("frontend")
    assert response.fields["peer_undecodable"] == 2


def test_status_describes_the_role_and_the_members(scene):
    scene.say("frontend", StatusRequest(1))
    [response] = scene.context.taken_for("frontend")
    fields = response.fields
    assert {"role": "leader", "term": 1, "leader": "n1", "commit_index": 1, "last_index": 1}.items() <= fields.items()
    member = {"id": "n1", "client": "client 1", "peer": "peer 1", "role": "voter", "outgoing": False}
    member |= {"store_id": f"{77:016x}", "match_index": 1, "active": True, "admitted": True}
    member["feature_level"] = HIGHEST_LEVEL
    assert fields["members"][0] == member
    assert (fields["members_index"], fields["change"], fields["feature_level"]) == (1, None, HIGHEST_LEVEL)
