"""Rules of docs/internals/safety.md about snapshots. test_snapshots_paper_7_transfer.py has the transfer itself."""

import pytest

from tests.sampling import sampled
from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, Packet, command, elected_cluster, messages_to
from tests.unit.raft.model_disk import Snapshot
from zraft.messages import AppendEntries, AppendResponse, Entry, EntryKind, InstallSnapshot
from zraft.raft import Address, RaftRole


def moved(cluster, number):
    return {name: Address(f"tcp://{name}:{number}", f"tcp://{name}:2") for name in cluster.nodes}


def with_snapshots(members=False):
    """Return a cluster in which n3 has only entry 1, and the others have snapshots at 4 and 7.

    With `members`, an additional CONFIG entry moves the snapshots to 5 and 8.
    """
    cluster = elected_cluster()
    cluster.isolate("n3")
    cluster.run(MAX_TIMEOUT_MS + 10)
    if members:
        cluster.reconfigure(cluster["n1"], moved(cluster, 99))
    for _ in range(2):
        cluster.propose(cluster["n1"], b"x", b"y", b"z")
        cluster.run(60)
        for name in ("n1", "n2"):
            cluster.take_snapshot(cluster[name])
        cluster.settle()
    return cluster


def test_one_change_at_a_time__truncation_restores_the_snapshots_members():
    cluster = with_snapshots(members=True)
    cluster.heal()
    cluster.run(1_000)
    node = cluster["n3"]
    last = node.raft.log.last_index
    assert node.raft.log.base_index == last == 8 and node.raft.membership.voters == moved(cluster, 99)
    config = node.raft.membership._replace(voters=moved(cluster, 5)).encode()
    uncommitted = Entry(1, 10_000, EntryKind.CONFIG, config)
    cluster.deliver(Packet("n1", "n3", AppendEntries(1, last, 1, last, (uncommitted,))))
    assert node.raft.membership.voters == moved(cluster, 5)
    cluster.deliver(Packet("n2", "n3", AppendEntries(2, last, 1, last, (command(2),))))
    assert node.raft.membership.voters == moved(cluster, 99) and node.raft.configs[0][0] == 8


@pytest.mark.slow
def test_snapshot_names_members__installing_a_snapshot_updates_the_members():
    cluster = with_snapshots(members=True)
    assert cluster["n3"].raft.membership.voters != moved(cluster, 99)
    cluster.heal()
    cluster.run(1_000)
    assert cluster["n3"].raft.log.base_index == 8 and cluster["n3"].raft.membership.voters == moved(cluster, 99)
    cluster.restart("n3")
    assert cluster["n3"].raft.membership.voters == moved(cluster, 99), "also from the disk alone"


def test_no_snapshot_of_the_past__a_snapshot_at_or_below_the_commit_index_is_ignored():
    cluster = with_snapshots()
    node = cluster["n2"]
    before = (node.raft.log.last_index, node.raft.commit_index, node.raft.log.base_index)
    for index in (2, 4, node.raft.commit_index):
        cluster.deliver(Packet("n1", "n2", InstallSnapshot(1, index, 1, 0, 9, b"something")))
        assert messages_to(cluster, "n1") == [AppendResponse(1, True, node.raft.commit_index, 0, 0)], (
            "it reports its position, so the leader stops sending"
        )
        cluster.network.clear()
    assert not node.disk.files and not node.must_load
    assert before == (node.raft.log.last_index, node.raft.commit_index, node.raft.log.base_index)


def test_no_snapshot_of_the_past__a_snapshot_that_is_saved_when_more_is_committed_drops_nothing(cluster):
    node = cluster["n3"]
    cluster.propose(cluster["n1"], b"a", b"b", b"c")
    cluster.run(100)
    cluster.take_snapshot(node)
    cluster.propose(cluster["n1"], b"d")
    cluster.run(100)
    assert node.raft.snapshot.index == 4 and node.raft.log.last_index == 5 == node.raft.commit_index
    assert node.raft.log.base_index == 0 and len(node.applied) == 5 and not node.must_load


@pytest.mark.slow
def test_no_snapshot_of_the_past__a_snapshot_that_conflicts_with_the_log_drops_all_of_it(cluster):
    """As a partitioned leader, n3 appended uncommitted entries beyond the snapshot's index."""
    old = cluster["n3"]
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n3"))
    cluster.run(200)
    assert old.raft.role is RaftRole.LEADER
    cluster.isolate("n3")
    cluster.propose(old, *[b"alone"] * 20)
    cluster.complete(old)
    cluster.notify(old)
    cluster.run(4 * MAX_TIMEOUT_MS, until=lambda: any(node.id != "n3" for node in cluster.leaders()))
    for _ in range(2):
        cluster.propose(cluster.leader(), b"x", b"y")
        cluster.run(MAX_TIMEOUT_MS + 10)
        for name in ("n1", "n2"):
            cluster.take_snapshot(cluster[name])
        cluster.settle()
    leader = cluster.leader()
    index = leader.raft.snapshot.index
    assert leader.raft.log.base_index > 2 and index < old.raft.log.last_index
    cluster.heal()
    cluster.run(2_000)
    assert old.raft.log.base_index == index == old.disk.base[0] and old.applied == leader.applied
    assert b"alone" not in [entry.data for entry in old.disk.entries[index:]]


@pytest.mark.slow
@pytest.mark.parametrize("written", sampled(range(3), every=3))
@pytest.mark.parametrize("filed", range(4))
@pytest.mark.parametrize("told", [False, True])
def test_snapshot_survives_a_crash__a_crash_at_each_step_of_installing_a_snapshot(written, filed, told, monkeypatch):
    """Varies how many chunks are stored, whether consensus is notified, and whether the log reset is durable."""
    monkeypatch.setattr("zraft.raft.progress.SNAPSHOT_CHUNK_BYTES", 440)
    cluster = with_snapshots()
    node = cluster["n3"]
    node.disk.stalled = True
    cluster.heal()
    cluster.run(400, until=lambda: node.disk.files)
    assert len(node.disk.files) == 3
    if told:
        cluster.store(node, filed)
        cluster.notify(node)
        assert bool(node.must_load) == (filed == 3)
    cluster.stop(node, written, 0, 0 if told else filed)
    assert bool(node.disk.snapshots) == (filed == 3)
    cluster.start(node)
    assert node.raft.log.base_index == (7 if filed == 3 else 0)
    node.disk.stalled = False
    cluster.run(1_000)
    assert node.applied == cluster["n1"].applied and node.disk.base[0] == 7
    cluster.restart("n3")
    cluster.run(100)
    assert node.applied == cluster["n1"].applied


@pytest.mark.slow
@pytest.mark.parametrize("actor", sampled(["consensus", "log_writer", "applier", "snapshot_writer"], every=4))
@pytest.mark.parametrize("step", ["piece", "saved", "adopted", "reset", "loaded"])
def test_snapshot_survives_a_crash__an_actor_dies_at_each_step_of_installing_a_snapshot(actor, step):
    cluster = with_snapshots()
    node = cluster["n3"]
    node.disk.stalled = True
    cluster.heal()
    cluster.run(400, until=lambda: node.disk.files)
    assert len(node.disk.files) == 1
    if step != "piece":
        cluster.store(node)
    if step not in ("piece", "saved"):
        cluster.notify(node)
        assert node.must_load and node.disk.queue[0].reset == (7, 1)
    if step in ("reset", "loaded"):
        cluster.complete(node)
    if step == "loaded":
        cluster.load(node)
    if actor == "consensus":
        cluster.restart_consensus(node)
    elif actor == "log_writer":
        cluster.restart_log_writer(node)
    elif actor == "applier":
        cluster.restart_applier(node)
    else:
        cluster.restart_snapshot_writer(node)
    node.disk.stalled = False
    cluster.run(1_500)
    assert node.applied == cluster["n1"].applied and node.disk.base == (7, 1)
    last = cluster.propose(cluster["n1"], b"after")
    cluster.run(100)
    assert len(node.applied) == last


@pytest.mark.parametrize("filed", range(2))
def test_snapshot_survives_a_crash__a_crash_while_a_snapshot_is_taken_leaves_the_one_before(filed):
    cluster = with_snapshots()
    node = cluster["n2"]
    cluster.propose(cluster["n1"], b"x")
    cluster.run(60)
    node.disk.stalled = True
    cluster.take_snapshot(node)
    cluster.stop(node, filed=filed)
    assert node.disk.saved().index == (8 if filed else 7)
    node.disk.stalled = False
    cluster.start(node)
    assert node.raft.commit_index >= 7 and node.raft.log.base_index == 4
    cluster.run(200)
    assert node.applied == cluster["n1"].applied


def test_index_order__unapplied_entries_are_not_compacted(cluster):
    """Both snapshots were received while the log already had their entries and the applier was behind."""
    node = cluster["n3"]
    first = cluster.propose(cluster["n1"], *[b"%d" % number for number in range(6)])
    cluster.run(100)
    for index in (first + 2, first + 4):
        node.disk.save(Snapshot.of(node.applied[:index]))
    node.raft.applying.applied_index = first
    saved = node.disk.saved()
    node.raft.on_snapshot_saved(saved)
    assert node.raft.log.base_index == first < saved.older_index
