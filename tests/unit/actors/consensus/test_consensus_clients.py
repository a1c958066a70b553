"""How consensus handles client requests: proposals, reads and leadership transfers."""

import pytest

from tests.unit.actors.consensus_harness import (
    BUSY,
    NOT_LEADER,
    OK,
    REFUSED,
    UNKNOWN,
    ConsensusHarness,
    propose,
    stored,
)
from zraft.messages import (
    Appended,
    AppendEntries,
    AppendResponse,
    CpuSample,
    EntryKind,
    HandedOver,
    HandOver,
    Heartbeat,
    HeartbeatResponse,
    Read,
    ReadAt,
    ReadInTerm,
    RequestVote,
    SpeedNotice,
    TimeoutNow,
    TransferLeadership,
    VoteResponse,
)
from zraft.protocol.levels import LOWEST_LEVEL
from zraft.protocol.wire.peers import unpack_entries
from zraft.raft import RaftRole

# ---- clients -------------------------------------------------------------------------------------------------------


@pytest.fixture
def scene():
    return ConsensusHarness().lead()


def test_a_batch_of_proposals_shares_one_write_and_one_message(scene):
    scene.say("frontend", propose(10, 11), propose(12))
    [write] = scene.writes()
    [(first, count, term, blob, marked)] = write.runs
    assert (first, count, term, marked) == (2, 3, 1, False)
    assert [entry.data for entry in unpack_entries(blob)] == [b"command 10", b"command 11", b"command 12"]
    sent = scene.to_peers()
    assert [(peer, type(message)) for peer, message in sent] == [("n2", AppendEntries)]  # n3 is still probed
    scene.say("log_writer", Appended(write.sequence))
    scene.peers_say(("n2", AppendResponse(1, True, 4, 0, 0)))
    [apply] = scene.apply()
    assert (apply.first_index, apply.tokens) == (2, ((2, 10), (3, 11), (4, 12)))


def test_a_partly_committed_proposal_releases_only_its_committed_tokens(scene):
    scene.say("frontend", propose(10, 11, 12))
    scene.sync()
    scene.peers_say(("n2", AppendResponse(1, True, 3, 0, 0)))
    assert [apply.tokens for apply in scene.apply()] == [((2, 10), (3, 11))]
    scene.peers_say(("n2", AppendResponse(1, True, 4, 0, 0)))
    assert [(apply.first_index, apply.tokens) for apply in scene.apply()] == [(4, ((4, 12),))]


def test_a_follower_redirects_requests_to_the_leader():
    scene = ConsensusHarness(recovered=stored(2))
    scene.tick()
    scene.peers_say(("n2", Heartbeat(5, 0, 0)))
    scene.taken()
    requests = (propose(1, 2), Read(((3, b"q"),)), TransferLeadership(4, ""), ReadInTerm(((5, b"q"), (6, b"other"))))
    scene.say("frontend", *requests)
    assert scene.responses() == [(number, NOT_LEADER, b"client 2") for number in range(1, 7)]


def test_a_deposed_leader_reports_pending_writes_as_unknown(scene):
    scene.say("frontend", propose(1, 2), Read(((3, b"q"),)))
    assert scene.responses() == []
    scene.peers_say(("n3", Heartbeat(2, 0, 0)))
    assert sorted(scene.responses()) == [(1, UNKNOWN, b""), (2, UNKNOWN, b""), (3, NOT_LEADER, b"client 3")]
    scene.tick()
    assert scene.responses() == []


def test_proposals_are_rejected_during_a_leadership_transfer(scene):
    scene.say("frontend", TransferLeadership(1, "n2"), propose(2))
    assert scene.responses() == [(2, BUSY, b"")]


def test_a_read_waits_for_a_quorum_to_confirm_the_leader(scene):
    scene.say("frontend", Read(((5, b"query"),)), Read(((6, b"other"),)))
    rounds = {message.round for _, message in scene.to_peers() if type(message) is Heartbeat}
    assert scene.context.taken_for("applier") == []
    [read_round] = rounds
    scene.peers_say(("n2", HeartbeatResponse(1, read_round)))
    assert scene.context.taken_for("applier") == [ReadAt(1, ((5, b"query"), (6, b"other")))]


# --- leadership transfer and shutdown


def test_a_transfer_completes_when_there_is_a_new_leader(scene):
    scene.say("frontend", TransferLeadership(1, "n2"))
    assert ("n2", TimeoutNow(1)) in scene.to_peers()
    scene.peers_say(("n2", RequestVote(2, 1, 1, False, True)))
    assert scene.responses() == [], "there is no leader yet"
    scene.sync()
    scene.peers_say(("n2", Heartbeat(2, 0, 0)))
    assert scene.responses() == [(1, OK, b"n2")]


def test_a_transfer_that_times_out_is_rejected(scene):
    scene.say("frontend", TransferLeadership(1, "n2"))
    for _ in range(40):
        scene.peers_say(("n2", HeartbeatResponse(1, 0)), ("n3", HeartbeatResponse(1, 0)))
        scene.tick()
    [(token, status, text)] = scene.responses()
    assert (token, status) == (1, REFUSED)
    assert b"did not take over" in text


@pytest.mark.parametrize(("target", "status"), [("n1", OK), ("n9", REFUSED)])
def test_a_transfer_to_self_or_an_unknown_node_completes_immediately(scene, target, status):
    scene.say("frontend", TransferLeadership(1, target))
    assert [(token, got) for token, got, _ in scene.responses()] == [(1, status)]


def test_a_leader_transfers_leadership_before_shutdown(scene):
    scene.say("supervisor", HandOver())
    assert HandedOver not in [type(message) for message in scene.context.taken_for("log_writer")]
    assert scene.context.taken_for("supervisor") == []
    assert any(type(message) is TimeoutNow for _, message in scene.to_peers())
    scene.peers_say(("n2", Heartbeat(2, 0, 0)))
    assert type(scene.context.taken_for("log_writer")[-1]) is HandedOver
    scene.say("log_writer", HandedOver())
    assert type(scene.context.taken_for("applier")[-1]) is HandedOver


UNREADY, SLOW, DECLINING = SpeedNotice(0, 0, True), SpeedNotice(370, 1, False), SpeedNotice(1, 1, True)


@pytest.mark.parametrize(
    ("reports", "n3", "successor"),
    [
        ({}, "replicates", "n2"),
        ({"n2": UNREADY}, "replicates", "n3"),
        ({"n2": UNREADY, "n3": SLOW}, "replicates", "n3"),
        ({"n2": UNREADY, "n3": DECLINING}, "replicates", "n3"),
        ({"n2": UNREADY, "n3": UNREADY}, "replicates", "n2"),
        ({"n2": UNREADY}, "has no matching log", "n2"),
        ({"n2": UNREADY}, "is silent", "n2"),
    ],
)
def test_a_stopping_leader_prefers_a_successor_that_is_ready_to_serve(scene, reports, n3, successor):
    if n3 != "has no matching log":
        scene.peers_say(("n3", AppendResponse(1, True, scene.raft.log.last_index, 0, 0)))
    scene.say("frontend", propose(1))
    scene.commit_all()  # only n2 has the latest entry
    for _ in range(40 if n3 == "is silent" else 0):
        scene.peers_say(("n2", HeartbeatResponse(1, 0)))
        scene.tick()
    scene.say("election_timer", CpuSample(0, 0))
    scene.peers_say(*reports.items())
    scene.say("supervisor", HandOver())
    assert scene.raft.leader.transferee == successor


def test_shutdown_proceeds_if_the_transfer_times_out(scene):
    scene.say("supervisor", HandOver())
    for _ in range(40):
        scene.peers_say(("n2", HeartbeatResponse(1, 0)), ("n3", HeartbeatResponse(1, 0)))
        scene.tick()
    assert HandedOver in [type(message) for message in scene.context.taken_for("log_writer")]


def test_a_follower_or_single_node_shuts_down_without_a_transfer():
    for scene in (ConsensusHarness(), ConsensusHarness(size=1).lead()):
        scene.taken()
        scene.say("supervisor", HandOver())
        assert type(scene.context.taken_for("log_writer")[-1]) is HandedOver


def test_the_entry_that_raises_a_stored_level_is_flagged_in_the_log_and_precedes_every_request():
    """The flag keeps a version without that level from replaying the log."""
    scene = ConsensusHarness(recovered=stored(5, level=2))
    scene.raft.on_levels([("n2", LOWEST_LEVEL), ("n3", LOWEST_LEVEL)])
    while scene.raft.role is RaftRole.FOLLOWER:
        scene.tick()
    scene.peers_say(("n2", VoteResponse(5, True, True)))
    scene.sync()
    scene.peers_say(("n2", VoteResponse(5, True, False)))
    scene.say("frontend", propose(1))
    written = [(write.level, run) for write in scene.writes() for run in write.runs]
    kinds = [(level, entry.kind) for level, run in written for entry in unpack_entries(run[3])]
    assert kinds[0] == (LOWEST_LEVEL, EntryKind.CONFIG)
    assert scene.raft.log.last_index == 7 and scene.raft.config_index == 6
