"""A follower stops rather than lose a committed entry, and only then (committed-entries-stay)."""

import pytest

from tests.unit.raft.cluster_harness import Cluster, Packet, command, elected_cluster
from tests.wording import mentions
from zraft.errors import is_safety_stop
from zraft.messages import AppendEntries, Heartbeat, InstallSnapshot


@pytest.fixture
def cluster():
    """n2 has five entries of term 2, of which it knows four to be committed. Its current term is 3."""
    cluster = Cluster(3, check=False)
    cluster.write_log("n2", [2] * 5, term=3)
    cluster.deliver(Packet("n1", "n2", Heartbeat(3, 4, 0)))
    cluster.settle()
    return cluster


def compact(cluster):
    log = cluster["n2"].raft.log
    log.compact(4)
    assert log.base_index == 4


def snapshot(index, term):
    return InstallSnapshot(3, index, term, 0, 1, b"x")


@pytest.mark.parametrize(
    ("message", "index"),
    [
        (AppendEntries(3, 3, 2, 0, (command(3),)), 4),
        (AppendEntries(3, 4, 3, 0, ()), 4),
        (AppendEntries(3, 2, 3, 0, ()), 2),
        (snapshot(3, 3), 3),
    ],
    ids=["entry", "probe", "earlier probe", "snapshot"],
)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_leader_that_contradicts_a_committed_entry_causes_a_safety_stop(cluster, message, index, is_compacted):
    if is_compacted:
        compact(cluster)
    before = list(cluster["n2"].disk.entries)
    cluster.deliver(Packet("n1", "n2", message))
    reason = cluster["n2"].stop_reason
    assert is_safety_stop(reason) and mentions(reason, f"n1 ... committed entry {index}, ... entry 5")
    assert mentions(reason, "some members have lost ... n2 cannot tell")
    assert cluster["n2"].disk.entries == before and not cluster.network


@pytest.mark.parametrize(
    "message",
    [AppendEntries(3, 4, 2, 0, (command(3),)), AppendEntries(3, 5, 3, 0, ()), snapshot(5, 3), snapshot(3, 2)],
    ids=["uncommitted entry", "probe of it", "later snapshot", "old snapshot"],
)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_conflict_after_the_commit_index_is_ordinary(cluster, message, is_compacted):
    if is_compacted:
        compact(cluster)
    cluster.deliver(Packet("n1", "n2", message))
    assert cluster["n2"].running


def test_another_entry_with_the_same_index_and_term_causes_a_safety_stop(cluster):
    held = cluster["n2"].disk.entries[3]
    cluster.deliver(Packet("n1", "n2", AppendEntries(3, 3, 2, 0, (held,))))
    assert cluster["n2"].running
    cluster.deliver(Packet("n1", "n2", AppendEntries(3, 3, 2, 0, (held._replace(data=b"other"),))))
    assert mentions(cluster["n2"].stop_reason, "safety stop: n1 has another entry 4 of term 2")


def test_a_new_leader_exposes_a_reused_term_in_a_shorter_log():
    cluster = Cluster(3, check=False)
    cluster.write_log("n1", [1, 2, 2, 2, 3], term=3)
    for name in ("n2", "n3"):
        cluster.write_log(name, [1, 2, 2], term=2)
    cluster.deliver(Packet("n3", "n2", AppendEntries(2, 3, 2, 4, (command(2, b"after the rollback"),))))
    cluster.settle()
    cluster.elect("n1")
    cluster.run(200)
    assert mentions(cluster["n2"].stop_reason, "safety stop: n1 has another entry 4 of term 2")
    assert cluster["n3"].disk.entries == cluster["n1"].disk.entries


def test_a_compacted_entry_is_not_repeated_for_comparison():
    cluster = Cluster(3, check=False)
    for name, length in (("n1", 5), ("n2", 3), ("n3", 5)):
        cluster.write_log(name, [1] * length, term=1)
    cluster.deliver(Packet("n3", "n1", Heartbeat(1, 5, 0)))
    cluster.settle()
    cluster["n1"].raft.log.compact(3)
    cluster.elect("n1")
    assert cluster["n2"].log_terms == [1, 1, 1, 1, 1, 2]


def test_a_second_leader_of_a_term_causes_a_safety_stop():
    cluster = elected_cluster(3)
    cluster.deliver(Packet("n2", "n1", Heartbeat(cluster["n1"].raft.current_term, 0, 0)))
    assert mentions(cluster["n1"].stop_reason, "safety stop: n2 also leads term 1")


def test_a_commit_in_a_term_that_a_crash_undoes_does_not_make_the_previous_leader_look_wrong(cluster):
    """As in figure 8, the leader of term 4 commits entry 5, which the leader of term 3 has replaced in its own log."""
    node = cluster["n2"]
    cluster.deliver(Packet("n3", "n2", AppendEntries(4, 5, 2, 6, ())))
    while node.applying:
        cluster.apply(node)
    node.disk.queue.clear()
    cluster.restart_consensus(node)
    assert node.raft.current_term == 3
    cluster.deliver(Packet("n1", "n2", AppendEntries(3, 4, 2, 0, (command(3),))))
    assert node.running and node.log_terms == [2, 2, 2, 2, 3]


def test_a_snapshot_is_stored_only_once_its_leader_s_term_is_durable(cluster):
    node, chunk = cluster["n2"], snapshot(6, 4)._replace(term=4)
    cluster.deliver(Packet("n3", "n2", chunk))
    assert not node.disk.files
    cluster.complete(node)
    cluster.notify(node)
    cluster.deliver(Packet("n3", "n2", chunk))
    assert node.disk.files
