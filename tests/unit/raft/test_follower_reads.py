"""The invariants of reads on a follower, each in the scene that would break it."""

import pytest

from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, Packet, elected_cluster
from zraft.messages import AppendEntries, Heartbeat, IndexRequest, IndexResponse
from zraft.raft.follower_reads import PERMIT_MS, POLL, POLL_AGAIN_MS, POLL_PAUSE_MS


def permit(cluster, name):
    cluster.input(cluster[name], lambda raft: raft.on_leader_notice(raft.access, is_lagging=False))


def read(cluster, name, context):
    permit(cluster, name)
    cluster.input(cluster[name], lambda raft: raft.serve().add([context], cluster.now_ms))


def in_flight(cluster, kind):
    return [packet for packet in cluster.network if type(packet.message) is kind]


def deliver_all(cluster, kind):
    for packet in in_flight(cluster, kind):
        cluster.deliver(packet)


def test_with_three_voters_a_read_takes_one_round_trip_and_no_heartbeat(cluster):
    index = cluster.propose(cluster["n1"], b"x")
    cluster.settle()
    assert cluster["n2"].raft.commit_index < index
    read(cluster, "n2", "r")
    deliver_all(cluster, IndexRequest)
    assert not in_flight(cluster, Heartbeat)
    deliver_all(cluster, IndexResponse)
    assert cluster["n2"].answers == [(index, "r")]


def test_with_five_voters_a_deposed_leader_and_its_follower_serve_no_read():
    cluster = elected_cluster(5)
    read(cluster, "n2", "before")
    cluster.settle()
    cluster.isolate("n1", "n2")
    read(cluster, "n2", "after")
    cluster.run(3 * MAX_TIMEOUT_MS)
    assert [context for _, context in cluster["n2"].answers] == ["before"]
    assert cluster["n2"].refused == ["after"] and not cluster["n1"].refused


def test_a_read_does_not_join_a_request_that_was_sent_before_it(cluster):
    read(cluster, "n2", "first")
    deliver_all(cluster, IndexRequest)
    (delayed,) = in_flight(cluster, IndexResponse)
    cluster.network.clear()
    index = cluster.propose(cluster["n1"], b"x")
    cluster.settle()
    read(cluster, "n2", "second")
    cluster.deliver(delayed)
    cluster.deliver(delayed)  # a duplicate
    assert [context for _, context in cluster["n2"].answers] == ["first"]
    cluster.settle()
    assert cluster["n2"].answers[1] == (index, "second")


@pytest.mark.parametrize("restarts", [False, True])
def test_a_response_for_an_earlier_period_does_not_count(cluster, restarts):
    read(cluster, "n2", "first")
    deliver_all(cluster, IndexRequest)
    (delayed,) = in_flight(cluster, IndexResponse)
    cluster.network.clear()
    cluster.restart("n2") if restarts else cluster.input(cluster["n2"], lambda raft: raft.stop_serving())
    cluster.run(100)
    read(cluster, "n2", "second")
    cluster.deliver(delayed)
    assert not cluster["n2"].answers


@pytest.mark.parametrize("number", [POLL, 7])
def test_a_new_leader_names_no_index_before_it_has_committed_in_its_term(cluster, number):
    cluster.stop(cluster["n1"])
    cluster.drop = lambda packet: type(packet.message) is AppendEntries
    leader = cluster.elect("n2")
    cluster.deliver(Packet("n3", "n2", IndexRequest(2, number, 0)))
    cluster.run(100)
    assert not [packet for packet in cluster.sent if type(packet.message) is IndexResponse]
    cluster.drop = lambda packet: False
    cluster.run(200)
    (response,) = [packet.message for packet in cluster.sent if type(packet.message) is IndexResponse]
    assert leader.raft.log.term(response.index) == 2


def test_a_follower_does_not_commit_a_deposed_leaders_entry_at_the_read_index(cluster):
    cluster.isolate("n1")
    index = cluster.propose(cluster["n1"], b"lost")
    cluster.elect("n2")
    cluster.drop = lambda packet: packet.receiver == "n1" and type(packet.message) is AppendEntries
    cluster.heal()
    cluster.run(100)
    read(cluster, "n1", "r")
    cluster.settle()
    assert cluster["n2"].raft.commit_index == index > cluster["n1"].raft.commit_index and not cluster["n1"].answers
    cluster.drop = lambda packet: False
    cluster.run(200)
    assert cluster["n1"].answers == [(index, "r")]


@pytest.mark.parametrize("lost", [IndexRequest, IndexResponse, AppendEntries])
def test_a_read_that_waits_for_an_election_timeout_is_rejected_and_never_asked_again(cluster, lost):
    cluster.drop = lambda packet: "n2" in packet[:2] and type(packet.message) is lost
    cluster.propose(cluster["n1"], b"x")
    cluster.settle()
    read(cluster, "n2", "r")
    cluster.run(MAX_TIMEOUT_MS + 20)
    assert cluster["n2"].refused == ["r"] and cluster["n2"].raft.serve() is None
    assert sum(type(packet.message) is IndexRequest for packet in cluster.sent) == 1


def test_a_follower_serves_only_while_recent_notices_show_no_lag_and_the_same_access_list(cluster):
    raft = cluster["n2"].raft
    for access, is_lagging in ((0, False), (raft.access + 1, False), (raft.access, True)):
        raft.on_leader_notice(access, is_lagging)
        assert raft.serve() is None
    permit(cluster, "n2")
    assert raft.serve() is not None
    cluster.run(PERMIT_MS)
    assert raft.serving is None


def test_a_read_is_rejected_if_the_leader_has_changed_its_access_list_since_its_notice(cluster):
    cluster["n1"].raft.access += 1
    read(cluster, "n2", "r")
    cluster.settle()
    assert cluster["n2"].refused == ["r"] and not cluster["n2"].answers


def test_watches_learn_of_a_commit_without_a_heartbeat_even_after_a_lost_poll(cluster):
    follower = cluster["n2"]
    permit(cluster, "n2")
    cluster.input(follower, lambda raft: raft.serve().watch_until(cluster.now_ms + 5_000))
    cluster.network.clear()
    for pause_ms in (POLL_AGAIN_MS, POLL_PAUSE_MS):
        cluster.run(pause_ms)
        index = cluster.propose(cluster["n1"], b"x")
        cluster.settle()
        assert len(follower.applied) == index


def test_a_follower_that_does_not_get_the_entries_for_its_watches_stops_serving(cluster):
    permit(cluster, "n2")
    cluster.input(cluster["n2"], lambda raft: raft.serve().watch_until(cluster.now_ms + 5_000))
    cluster.drop = lambda packet: packet.receiver == "n2" and type(packet.message) is AppendEntries
    cluster.propose(cluster["n1"], b"x")
    cluster.run(MAX_TIMEOUT_MS + 30)
    assert cluster["n2"].raft.serving is None


@pytest.mark.parametrize("is_polling", [False, True])
def test_a_follower_outside_the_preferred_quorum_gets_entries_at_once_while_it_polls(cluster, is_polling):
    if is_polling:
        cluster.deliver(Packet("n3", "n1", IndexRequest(1, POLL, cluster["n1"].raft.commit_index)))
    quorum = cluster["n1"].raft.leader.preferred_quorum
    quorum.members, quorum.batched = ("n2",), ("n3",)
    cluster.propose(cluster["n1"], b"x")
    assert ("n3" in {packet.receiver for packet in in_flight(cluster, AppendEntries)}) == is_polling
