"""Paper, section 7: log compaction; figure 13: InstallSnapshot."""

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, Cluster, Packet
from tests.unit.raft.model_disk import StoreChunk
from tests.unit.raft.snapshot_cases import follower, grow, left_behind, saved_snapshot, settled
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    InstallSnapshot,
    InstallSnapshotResponse,
    RequestVote,
    VoteResponse,
)
from zraft.raft import Durable, Raft, RaftRole, SavedSnapshot
from zraft.raft.log import RaftLog
from zraft.raft.progress import ProgressState


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr("zraft.raft.progress.SNAPSHOT_CHUNK_BYTES", 100)
    monkeypatch.setattr("zraft.flow.limits.MAX_PEER_MESSAGES", 3)


def chunks(cluster, to="n3"):
    return [p for p in cluster.network if p.receiver == to and type(p.message) is InstallSnapshot]


def first_chunks(cluster):
    """Heal the network, run until the first chunks are in flight to n3, and return them."""
    cluster.heal()
    for _ in range(200):
        cluster.now_ms += 5
        cluster.tick(
            *[node for node in cluster.nodes.values() if node.id != "n3" or node.raft.role is RaftRole.FOLLOWER]
        )
        for _ in range(3):
            for packet in [p for p in cluster.network if type(p.message) is not InstallSnapshot]:
                cluster.deliver(packet)
            for node in cluster.nodes.values():
                cluster.complete(node)
                cluster.store(node)
                cluster.notify(node)
            if chunks(cluster):
                return chunks(cluster)
    raise AssertionError("no snapshot is sent")


@pytest.fixture
def cluster():
    return left_behind()


def test_entries_read_from_disk_are_not_sent_after_compaction(cluster):
    """The follower was unreachable for an election timeout, so no entries were retained for it."""
    node = cluster["n1"]
    progress = node.raft.leader.progress["n3"]
    progress.probe()
    progress.next_index, progress.reading = 4, 4
    entries = node.applied[3:6]
    cluster.input(node, lambda raft: raft.on_log_read("n3", 4, entries))
    assert not progress.reading and progress.state is ProgressState.SNAPSHOT


def test_snapshot_names_members__restart_ignores_configurations_in_a_replaced_log():
    """The snapshot is at index 3, term 2. The log has five entries of term 1, ending with a CONFIG."""
    node = Cluster(3)["n1"]
    former = node.initial._replace(cluster_id=5)
    entries = [Entry(1, 0, EntryKind.COMMAND, b"4"), Entry(1, 0, EntryKind.CONFIG, former.encode())]
    saved = SavedSnapshot(3, 2, node.initial._replace(cluster_id=7).encode(), 10, 0)
    durable = Durable(2, None, RaftLog([(1, 1)], 5, entries), False, None, saved, ((5, former),))
    raft = Raft("n1", node.initial, durable, SETTINGS, node.rng)
    assert (raft.log.base_index, raft.log.last_index) == (3, 3)
    assert raft.membership.cluster_id == 7


def test_a_restore_is_skipped_if_the_applier_already_loaded_the_snapshot(cluster):
    """Both events arrive in one batch. A second restore would make the applier receive the same entries twice."""
    node = cluster["n3"]
    cluster.input(node, lambda raft: raft.on_applier_lost())
    newest = cluster["n1"].disk.saved()
    node.disk.save(cluster["n1"].disk.snapshots[-1])
    node.applied = list(node.disk.snapshots[-1].state)
    saved = node.disk.saved()
    assert saved == newest._replace(older_index=0)
    node.raft.on_snapshot_saved(saved)
    node.raft.on_applier_restarted(7, 0)
    output = node.raft.take_output()
    assert not output.restore and node.raft.applying.is_ready and node.raft.applying.delivered_index == 7


def test_a_transfer_of_a_deleted_snapshot_restarts_only_once(cluster):
    """Every outstanding chunk read reports that the snapshot is gone."""
    first_chunks(cluster)
    cluster.isolate("n3")
    leader = cluster["n1"]
    progress = leader.raft.leader.progress["n3"]
    grow(cluster, "n1")
    grow(cluster, "n1")
    newest = leader.raft.snapshot.index
    assert progress.snapshot_index == 7 < newest
    leader.disk.files.clear()
    gone = [lambda raft, at=offset: raft.on_snapshot_read("n3", 0, at, b"", 0) for offset in (0, 100, 200)]
    cluster.input(leader, gone[0])
    assert progress.snapshot_index == newest and len(leader.disk.files) == 3
    for late in gone[1:]:
        cluster.input(leader, late)
    assert len(leader.disk.files) == 3, "the window, once"
    sent = len(cluster.sent)
    cluster.input(leader, lambda raft: raft.on_snapshot_read("n3", 7, 0, b"late", 9))
    assert len(cluster.sent) == sent, "a chunk of the old snapshot is not sent"


# --- the transfer


@pytest.mark.parametrize("lost", range(4))
def test_a_lost_chunk_is_resent(cluster, lost):
    seen = []

    def drop(packet):
        if type(packet.message) is not InstallSnapshot:
            return False
        seen.append(packet)
        return len(seen) == lost + 1

    cluster.drop = drop
    settled(cluster)
    assert (
        sum(p.message.offset == seen[lost].message.offset for p in seen) == 2 and cluster["n3"].raft.snapshot.index == 7
    )


def test_chunk_acknowledgments_do_not_advance_match_index(cluster):
    """Responses about other snapshots are ignored entirely."""
    first_chunks(cluster)
    progress = cluster["n1"].raft.leader.progress["n3"]
    size = progress.snapshot_size
    for index, offset in ((4, size), (9, size), (7, size)):
        cluster.deliver(Packet("n3", "n1", InstallSnapshotResponse(1, index, offset)))
        assert progress.match_index == 1 and progress.state is ProgressState.SNAPSHOT
        assert progress.snapshot_acked == (size if index == 7 else 0)
    cluster.deliver(Packet("n3", "n1", AppendResponse(1, True, 7, 0, 0)))
    assert progress.match_index == 7 and progress.state is ProgressState.REPLICATE


def test_new_snapshots_do_not_interrupt_a_transfer(cluster):
    for packet in first_chunks(cluster):
        cluster.deliver(packet)
    leader = cluster["n1"]
    cluster.cut = {("n1", "n3"), ("n3", "n1")}
    for _ in range(2):
        grow(cluster, "n1", "n2")
    cluster.store(cluster["n3"])
    assert leader.raft.snapshot.index == 16 and leader.raft.leader.progress["n3"].snapshot_index == 7
    assert leader.raft.log.base_index == 7, "what follows the snapshot that is being sent is kept"
    settled(cluster)
    assert cluster["n3"].raft.snapshot.index == 16, "snapshot 7 was deleted, so the transfer restarted"


def test_a_deposed_leaders_snapshot_is_refused_with_the_new_term(cluster):
    found = first_chunks(cluster)
    node = cluster["n3"]
    cluster.deliver(Packet("n2", "n3", AppendEntries(5, 1, 1, 1, ())))
    cluster.complete(node)
    cluster.notify(node)
    cluster.network.clear()
    cluster.deliver(found[0])
    assert not node.disk.files and [p.message for p in cluster.network] == [InstallSnapshotResponse(5, 7, 0)]


def test_a_deposed_leaders_snapshot_is_installed_if_already_saved(cluster):
    """A snapshot covers only committed entries, whoever sent it. The acknowledgment goes to the current leader."""
    first_chunks(cluster)
    node = cluster["n3"]
    node.disk.save(cluster["n1"].disk.snapshots[-1])
    cluster.deliver(Packet("n2", "n3", AppendEntries(5, 1, 1, 1, ())))
    cluster.complete(node)
    cluster.network.clear()
    cluster.restart_snapshot_writer(node)
    cluster.notify(node)
    assert (node.raft.commit_index, node.raft.log.last_index, node.must_load) == (7, 7, True)
    responses = [p for p in cluster.network if type(p.message) is AppendResponse]
    assert [(p.receiver, p.message.at_index, p.message.term) for p in responses] == [("n2", 7, 5)]


def test_chunks_from_a_deposed_leader_are_not_acknowledged(cluster):
    first_chunks(cluster)
    node = cluster["n3"]
    cluster.network.clear()
    cluster.input(node, lambda raft: raft.on_snapshot_written("n2", 7, 100))
    assert not cluster.network
    cluster.input(node, lambda raft: raft.on_snapshot_written("n1", 7, 100))
    assert [p.message for p in cluster.network] == [InstallSnapshotResponse(1, 7, 100)]


# --- installation on the follower


def install(index, term):
    return Packet("n1", "n2", InstallSnapshot(3, index, term, 0, 5, b"bytes"))


def test_a_snapshot_within_the_log_only_advances_the_commit_index():
    cluster, node = follower([1, 1, 2, 2])
    cluster.deliver(install(3, 2))
    assert not node.disk.files and node.raft.commit_index == 3 and node.raft.log.last_index == 4
    assert [p.message for p in cluster.network] == [AppendResponse(3, True, 3, 0, 0)]


def test_a_snapshot_beyond_the_log_replaces_it():
    cluster, node = follower([1, 1, 2])
    cluster.deliver(install(5, 2))
    assert [type(item) for item in node.disk.files] == [StoreChunk] and not cluster.network
    cluster.input(node, lambda raft: raft.on_snapshot_saved(saved_snapshot(node, 5, 2)))
    log = node.raft.log
    assert (log.base_index, log.last_index, log.last_term, node.raft.commit_index) == (5, 5, 2, 5)
    assert node.must_load and node.disk.queue[-1].reset == (5, 2) and not node.disk.queue[-1].runs
    assert [p.message for p in cluster.network] == [AppendResponse(3, True, 5, 0, 0)]


def test_a_snapshot_overtaken_by_the_log_discards_nothing():
    cluster, node = follower([1, 1, 2])
    cluster.deliver(install(5, 2))
    entries = (
        Entry(2, 90, EntryKind.COMMAND, b"4"),
        Entry(2, 90, EntryKind.COMMAND, b"5"),
        Entry(3, 90, EntryKind.COMMAND, b"6"),
    )
    cluster.deliver(Packet("n1", "n2", AppendEntries(3, 3, 2, 0, entries)))
    cluster.input(node, lambda raft: raft.on_snapshot_saved(saved_snapshot(node, 5, 2)))
    assert (node.raft.log.base_index, node.raft.log.last_index, node.raft.commit_index) == (0, 6, 5)
    assert not node.must_load
    responses = [p.message.at_index for p in cluster.network if type(p.message) is AppendResponse]
    assert responses == [3], "only what is durable"


def test_append_entries_skips_entries_before_the_base():
    cluster, node = follower([1, 1, 2])
    cluster.input(node, lambda raft: raft.on_snapshot_saved(saved_snapshot(node, 5, 2)))
    entries = tuple(Entry(2, 90, EntryKind.COMMAND, b"%d" % index) for index in range(3, 8))
    for prev, count, last, acked in (
        (0, 2, 5, 2),
        (2, 0, 5, 2),
        (2, 3, 5, 5),
        (4, 1, 5, 5),
        (2, 5, 7, 7),
        (6, 0, 7, 6),
    ):
        cluster.network.clear()
        sent = entries[max(0, prev - 2) : max(0, prev - 2) + count]
        cluster.deliver(Packet("n1", "n2", AppendEntries(3, prev, 1 if prev < 3 else 2, 7, sent)))
        cluster.complete(node) if acked <= 5 else None
        assert node.raft.log.last_index == last
        if acked <= 5:
            assert [p.message for p in cluster.network if type(p.message) is AppendResponse][-1].at_index == acked
    assert [node.raft.log.slice(index, index)[0] for index in (6, 7)] == list(entries[3:])


def test_elections_use_the_snapshot_position_if_the_log_is_empty():
    cluster, node = follower([1, 1, 2])
    cluster.input(node, lambda raft: raft.on_snapshot_saved(saved_snapshot(node, 5, 2)))
    node.raft.last_leader_contact_ms = None
    for index, term, granted in ((9, 1, False), (4, 2, False), (5, 2, True), (1, 3, True)):
        cluster.network.clear()
        cluster.deliver(Packet("n3", "n2", RequestVote(4, index, term, True, False)))
        assert [p.message.granted for p in cluster.network if type(p.message) is VoteResponse] == [granted]
    cluster.load(node)
    node.applied = [Entry(2, 0, EntryKind.NOOP, b"")] * 5
    cluster.input(node, lambda raft: raft.on_applier_restarted(5, 0))
    cluster.network.clear()
    node.raft.election_deadline_ms = cluster.now_ms
    cluster.tick(node)
    asked = [p.message for p in cluster.network if type(p.message) is RequestVote]
    assert {(message.last_log_index, message.last_log_term) for message in asked} == {(5, 2)}


def test_a_node_does_not_campaign_while_loading_a_snapshot():
    cluster, node = follower([1, 1, 2])
    cluster.input(node, lambda raft: raft.on_snapshot_saved(saved_snapshot(node, 5, 2)))
    node.raft.election_deadline_ms = cluster.now_ms
    cluster.tick(node)
    assert node.raft.role is RaftRole.FOLLOWER


def test_a_restore_is_requested_again_if_the_applier_is_behind_the_base(cluster):
    """The applier missed the first request, or the report is from an earlier incarnation."""
    settled(cluster)
    node = cluster["n3"]
    assert not node.must_load
    cluster.input(node, lambda raft: raft.on_applier_restarted(1, 0))
    assert node.must_load and not node.applying and not node.raft.applying.is_ready
