"""How consensus serves term reads and term requests."""

from tests.unit.actors.consensus_harness import NOT_LEADER, OK, ConsensusHarness, members
from zraft.messages import AppendResponse, Heartbeat, ReadAt, ReadInTerm, TermRequest
from zraft.protocol.wire.clients import TermCondition, TermReport, pack_condition, pack_term_report, unpack_term_report
from zraft.raft import Membership

READS = ReadInTerm(((5, b"query"), (6, b"other")))
STORES = {"n2": 22, "n3": 33, "n4": 44, "n5": 55}


def leading(size=3, commit=True):
    """Return the leader of term 1, which knows the store IDs of its peers."""
    scene = ConsensusHarness(size)
    scene.stores = STORES
    scene.elect()
    if commit:
        scene.peers_say(*((peer, AppendResponse(1, True, 1, 0, 0)) for peer in scene.raft.peers))
        scene.apply()
    scene.taken()
    return scene


def condition(scene, *stores):
    return pack_condition(TermCondition(scene.actor.phase.announcer.cluster_id, 1, stores))


def test_with_three_voters_either_follower_can_confirm_the_term():
    scene = leading()
    scene.say("frontend", READS)
    assert scene.to_peers() == []
    assert scene.context.taken_for("applier") == [ReadAt(1, READS.reads, condition(scene, 22, 33))]


def test_five_voters_fall_back_to_read_index():
    scene = leading(5)
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == []
    assert {type(message) for _, message in scene.to_peers()} == {Heartbeat}


def test_a_single_node_needs_no_confirmation():
    scene = leading(1)
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == [ReadAt(1, READS.reads)]


def test_reads_wait_for_the_first_commit_of_the_term():
    """Checks the safety rule own-commit-first."""
    scene = leading(commit=False)
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == []


def test_term_reads_require_the_cluster_id():
    scene = leading()
    cluster_id, scene.actor.phase.announcer.cluster_id = scene.actor.phase.announcer.cluster_id, 0
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == []
    scene.actor.phase.announcer.cluster_id = cluster_id
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == [ReadAt(1, READS.reads, condition(scene, 22, 33))]


def test_only_known_data_directories_count():
    """The term of a node with a wiped disk cannot be trusted (new-disk-is-a-new-node)."""
    scene = leading()
    initial_membership = scene.raft.membership
    half = Membership(initial_membership.cluster_id, initial_membership.voters, stores={"n1": 77, "n3": 33})
    scene.raft.configs.append((scene.raft.log.last_index, half))
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == [ReadAt(1, READS.reads, condition(scene, 33))]
    scene.raft.configs.append((scene.raft.log.last_index, half._replace(stores={})))
    scene.say("frontend", READS)
    assert {type(message) for _, message in scene.to_peers()} == {Heartbeat}


def test_in_joint_consensus_the_confirming_voter_must_complete_both_quorums():
    scene = leading()
    voters = scene.raft.membership.voters
    stores = {"n1": 77, **STORES}
    both = {node: members(4)[node] for node in ("n1", "n2", "n4")}
    joint = Membership(scene.actor.phase.announcer.cluster_id, both, outgoing=voters, stores=stores)
    scene.raft.configs.append((scene.raft.log.last_index, joint))
    scene.say("frontend", READS)
    assert scene.context.taken_for("applier") == [ReadAt(1, READS.reads, condition(scene, 22))]


def test_a_recovering_node_rejects_term_reads():
    scene = ConsensusHarness(recovered=None)
    scene.say("frontend", READS)
    assert [status for _, status, _ in scene.responses()] == [NOT_LEADER, NOT_LEADER]


def test_a_follower_states_its_term():
    scene = leading()
    scene.say("frontend", TermRequest((8, 9)))
    statement = pack_term_report(TermReport(scene.actor.phase.announcer.cluster_id, 77, 1))
    assert scene.responses() == [(8, OK, statement), (9, OK, statement)]
    scene.peers_say(("n3", Heartbeat(4, 0, 0)))
    scene.sync()
    scene.taken()
    scene.say("frontend", TermRequest((10,)))
    [(_, _, body)] = scene.responses()
    stated = unpack_term_report(body)
    assert stated.term == 4


def test_a_term_is_not_reported_until_it_is_durable():
    """Checks the safety rule durable-before-said."""
    scene = leading()
    scene.peers_say(("n3", Heartbeat(4, 0, 0)))
    scene.say("frontend", TermRequest((8,)))
    assert scene.responses() == [(8, OK, b"")]


def test_a_fresh_or_recovering_node_reports_no_term():
    for scene in (ConsensusHarness(recovered=None), ConsensusHarness()):
        scene.say("frontend", TermRequest((8,)))
        assert scene.responses() == [(8, OK, b"")]
