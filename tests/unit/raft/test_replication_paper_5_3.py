"""Paper, section 5.3: log replication. The figures are in tests/simulation/scenarios."""

import pytest

from tests.unit.raft.cluster_harness import Cluster, Packet, elected_cluster, log_of_terms
from zraft.flow.limits import MAX_TAIL_BYTES
from zraft.messages import AppendEntries, AppendResponse, Entry, EntryKind, Heartbeat
from zraft.raft import RaftRole
from zraft.raft.applying import ApplyQueue
from zraft.raft.log import ENTRY_OVERHEAD_BYTES, RaftLog


def appends(cluster, to):
    return [p.message for p in cluster.network if p.receiver == to and type(p.message) is AppendEntries]


def test_proposals_in_one_batch_share_a_message_and_a_write(cluster):
    cluster.input(cluster["n1"], lambda raft: raft.propose([b"a", b"b"]), lambda raft: raft.propose([b"c"]))
    assert [len(message.entries) for message in appends(cluster, "n2")] == [3]
    assert len(cluster["n1"].disk.queue) == 1


def test_a_reply_is_sent_immediately_if_its_write_completes_in_the_same_batch(cluster):
    cluster.propose(cluster["n1"], b"x")
    [message] = appends(cluster, "n2")
    follower = cluster["n2"]
    cluster.deliver(Packet("n1", "n2", message))
    cluster.complete(follower)
    cluster.network.clear()
    cluster.input(follower, lambda raft: raft.step("n1", message), *follower.done)
    assert [type(packet.message) for packet in cluster.network] == [AppendResponse]


def test_a_lagging_follower_catches_up_if_the_log_writer_dies_during_a_read(monkeypatch):
    monkeypatch.setattr("zraft.raft.applying.KEEP_TAIL_BYTES", 0)
    cluster = elected_cluster()
    cluster.isolate("n3")
    for _ in range(20):
        cluster.propose(cluster["n1"], b"x")
        cluster.settle()
    leader = cluster["n1"]
    leader.disk.stalled = True
    cluster.heal()
    cluster.run(200)
    assert leader.raft.leader.progress["n3"].reading
    cluster.restart_log_writer(leader)
    leader.disk.stalled = False
    assert cluster.run(1_000, until=lambda: cluster["n3"].applied == leader.applied)


def test_entries_read_from_disk_are_applied_only_up_to_the_commit_index(cluster, monkeypatch):
    node = cluster["n1"]
    monkeypatch.setattr("zraft.raft.applying.KEEP_TAIL_BYTES", 0)
    cluster.propose(node, b"a", b"b")
    cluster.settle()
    assert node.raft.log.tail_first == 4 and len(node.applied) == 3
    committed = node.disk.entries[1:]
    cluster.isolate("n1")
    cluster.propose(node, b"durable, but not committed")
    cluster.settle()
    node.applied = node.applied[:1]
    cluster.input(node, lambda raft: raft.on_applier_restarted(1, 0))
    cluster.input(node, lambda raft: raft.on_log_read(None, 2, node.disk.entries[1:]))
    assert [(first, list(run)) for first, run in node.applying] == [(2, committed)]


def test_entries_read_from_disk_are_not_sent_if_they_were_overwritten(cluster):
    cluster.network.clear()
    node = cluster["n1"]
    progress = node.raft.leader.progress["n2"]
    progress.reading, progress.next_index = 1, 1
    cluster.input(node, lambda raft: raft.on_log_read("n2", 1, [Entry(0, 0, EntryKind.COMMAND, b"replaced")]))
    assert all(entry.data != b"replaced" for message in appends(cluster, "n2") for entry in message.entries)
    assert not progress.reading


def test_disk_reads_for_a_peer_that_is_not_a_follower_are_ignored(cluster):
    for name, peer in (("n2", "n3"), ("n1", "n9")):
        cluster.input(cluster[name], lambda raft, peer=peer: raft.on_log_read(peer, 1, []))
        cluster.input(cluster[name], lambda raft, peer=peer: raft.on_snapshot_read(peer, 1, 0, b"x", 1))
        assert cluster[name].running and not cluster.network


def test_on_a_slow_link_messages_are_smaller(cluster):
    cluster["n1"].raft.leader.progress["n2"].window.size_bytes = 2_000
    cluster.propose(cluster["n1"], *[bytes(100)] * 50)
    assert [len(appends(cluster, name)[0].entries) for name in ("n2", "n3")] == [5, 50]


def test_an_applier_that_dies_with_a_full_queue_gets_all_entries_after_restart(monkeypatch):
    monkeypatch.setattr("zraft.raft.log.MAX_RUN_BYTES", 1)
    monkeypatch.setattr("zraft.flow.limits.MAX_APPLYING_RUNS", 4)
    cluster = elected_cluster(1)
    node = cluster["n1"]
    cluster.propose(node, *[b"%d" % number for number in range(9)])
    cluster.complete(node)
    cluster.notify(node)
    assert len(node.applying) == 4, "the window is full"
    cluster.restart_applier(node)
    assert not node.applying, "delivery waits for the applier's report"
    cluster.settle()
    assert len(node.applied) == 10


def test_startup_finds_the_latest_configuration_in_a_long_tail(monkeypatch):
    monkeypatch.setattr("zraft.raft.log.MAX_RUN_BYTES", 1)
    cluster = Cluster(3)
    cluster.write_log("n1", [1, 1, 1], term=1)
    node = cluster["n1"]
    fewer = node.initial._replace(cluster_id=7, voters={name: node.initial.voters[name] for name in ("n1", "n2")})
    node.disk.entries[2] = Entry(1, 10, EntryKind.CONFIG, fewer.encode())
    node.begin()
    assert list(node.raft.membership.voters) == ["n1", "n2"]


def test_the_log_clock_is_monotonic_and_stops_without_a_leader(cluster):
    cluster.propose(cluster["n1"], b"a")
    cluster.run(500)
    cluster.propose(cluster["n1"], b"b")
    cluster.settle()
    first, second = (cluster["n1"].entry(index).time_ms for index in (2, 3))
    assert second - first == 500
    for name in cluster.nodes:
        cluster.stop(cluster[name])
    cluster.now_ms += 3_600_000
    for name in cluster.nodes:
        cluster.start(cluster[name])
    cluster.restart_applier(cluster["n2"])  # whose state is older than the log
    leader = cluster.elect("n2")
    assert leader.entry(4).time_ms == second


def test_a_leader_rejects_commands_while_its_tail_is_full(cluster, monkeypatch):
    cluster["n1"].disk.stalled = True
    monkeypatch.setattr("zraft.flow.limits.MAX_TAIL_BYTES", 1_000)
    while cluster.propose(cluster["n1"], bytes(200)):
        pass
    assert cluster["n1"].raft.log.last_index < 10
    cluster["n1"].disk.stalled = False


def test_a_follower_with_a_full_tail_drops_entries_but_answers_heartbeats(cluster, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_TAIL_BYTES", 100)
    before = cluster["n2"].raft.log.last_index
    entry = log_of_terms([1, 1], cluster["n1"].initial)[1]
    cluster.deliver(Packet("n1", "n2", AppendEntries(1, 1, 1, 1, (entry,))))
    assert cluster["n2"].raft.log.last_index == before and not cluster.network
    cluster.deliver(Packet("n1", "n2", Heartbeat(1, 1, 1)))
    assert cluster.network


@pytest.fixture
def small_tail(monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_TAIL_BYTES", 1_000)
    monkeypatch.setattr("zraft.raft.applying.KEEP_TAIL_BYTES", 100)
    monkeypatch.setattr("zraft.raft.log.MAX_RUN_BYTES", 1)


def propose_large(cluster, count):
    """Propose commands one at a time, and return how many n1 has accepted."""
    accepted = 0
    for _ in range(count):
        accepted += bool(cluster.propose(cluster["n1"], bytes(200)))
        cluster.run(10)
    return accepted


def test_a_quorum_serves_with_more_uncommitted_entries_than_fit_in_a_tail(cluster, small_tail):
    cluster.stop(cluster["n3"])
    assert propose_large(cluster, 12) == 12
    cluster.stop(cluster["n1"])
    cluster.stop(cluster["n2"])
    cluster.start(cluster["n2"], tail=1)
    cluster.start(cluster["n3"])
    leader = cluster.elect("n2")
    assert cluster.run(2_000, until=lambda: len(cluster["n3"].applied) == leader.raft.log.last_index)


@pytest.mark.parametrize("excess_bytes", [-1, 0, 1, 37])
def test_a_follower_evicts_as_soon_as_its_tail_blocks_entries(cluster, small_tail, monkeypatch, excess_bytes):
    """At any size at which a follower drops entries but does not yet evict, its tail would stay forever."""
    cluster.stop(cluster["n3"])
    assert propose_large(cluster, 9) == 9
    cluster.stop(cluster["n1"])
    cluster.stop(cluster["n2"])
    cluster.start(cluster["n2"], tail=1)
    cluster.start(cluster["n3"], tail=0)
    log = cluster["n3"].raft.log
    tail_bytes = log.tail_bytes + 3 * (200 + ENTRY_OVERHEAD_BYTES)
    monkeypatch.setattr("zraft.flow.limits.MAX_TAIL_BYTES", tail_bytes - excess_bytes)
    leader = cluster.elect("n2")
    assert cluster.run(2_000, until=lambda: len(cluster["n3"].applied) == leader.raft.log.last_index)


def test_eviction_makes_room_with_the_real_limits():
    """The other tests shrink both limits, which hides a wrong relation between them."""
    log = RaftLog([], 0, [])
    entry = Entry(1, 0, EntryKind.COMMAND, bytes(100_003))
    while log.tail_bytes <= MAX_TAIL_BYTES:
        log.append([entry])
    log.sent(1, log.last_index)
    log.synced(1)
    ApplyQueue(log, applied=0).make_room(commit_index=0, is_leader=False)
    assert log.tail_bytes < MAX_TAIL_BYTES // 2


def test_a_full_tail_does_not_wait_for_a_report_that_needs_more_entries(cluster, small_tail, monkeypatch):
    monkeypatch.setattr(cluster["n1"].raft, "on_applied", lambda index: None)
    assert propose_large(cluster, 7) == 7


def test_a_leader_rejects_commands_while_its_followers_write_nothing(cluster, small_tail):
    cluster["n2"].disk.stalled = cluster["n3"].disk.stalled = True
    assert propose_large(cluster, 7) == 4


def test_a_follower_stops_accepting_entries_while_its_applier_takes_none(cluster, small_tail):
    cluster.input(cluster["n2"], lambda raft: raft.on_applier_lost())
    propose_large(cluster, 12)
    cluster.run(500)
    assert cluster["n2"].raft.log.last_index < 7 < cluster["n3"].raft.log.last_index


def test_a_restarted_consensus_resumes_from_the_applied_index():
    """Only the actor restarts. It comes back as a follower, even though it led the current term."""
    cluster = Cluster(3)
    leader = cluster.elect("n1")
    cluster.propose(leader, b"x")
    cluster.run(100)
    term, applied = leader.raft.current_term, list(leader.applied)
    leader.disk.lose_queue()
    leader.begin()
    cluster.tick(leader)
    assert leader.raft.role is RaftRole.FOLLOWER and leader.raft.commit_index == len(applied) == 2
    cluster.run(2_000)
    assert cluster.leader().raft.current_term > term
    assert leader.applied[:2] == applied
