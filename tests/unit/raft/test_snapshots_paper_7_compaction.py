"""Paper, section 7: log compaction, and starting from a snapshot."""

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, Cluster, elected_cluster
from tests.unit.raft.snapshot_cases import follower, grow, left_behind
from tests.wording import facts, mentions
from zraft.errors import NodeMustStop
from zraft.messages import AppendEntries
from zraft.raft.node import MAX_SNAPSHOT_WAIT_MS
from zraft.storage.volume import MIB


def test_compaction_keeps_entries_after_the_older_snapshot():
    cluster = elected_cluster(1)
    node = cluster["n1"]
    seen = []
    for _ in range(3):
        grow(cluster, "n1")
        seen.append((node.raft.snapshot.index, node.raft.log.base_index, node.disk.base[0]))
    assert seen == [(4, 0, 0), (7, 4, 4), (10, 7, 7)]


def test_compaction_keeps_some_entries_for_followers_that_lag():
    cluster = elected_cluster(1)
    node = cluster["n1"]
    node.raft.settings = SETTINGS._replace(snapshot_keep=8)
    for snapshot_index, base_index in ((4, 0), (7, 0), (10, 2), (13, 5)):
        grow(cluster, "n1")
        assert (node.raft.snapshot.index, node.raft.log.base_index) == (snapshot_index, base_index)


def test_compaction_keeps_fewer_entries_if_they_are_batches():
    cluster = elected_cluster(1)
    raft = cluster["n1"].raft
    raft.settings = SETTINGS._replace(snapshot_keep=100)
    for compactable, expected in ((0, 0), (2, 2), (3, 3), (2, 3), (9, 9), (99, 16)):
        raft.on_applied(raft.applying.applied_index, compactable)
        grow(cluster, "n1")
        assert raft.log.base_index == expected, "never past the older snapshot"


def test_compaction_waits_for_a_restarted_applier():
    """The applier may have loaded an older snapshot than those saved since."""
    cluster = elected_cluster(1)
    node = cluster["n1"]
    for _ in range(2):
        grow(cluster, "n1")
    assert node.raft.log.base_index == 4
    cluster.propose(node, b"x", b"y", b"z")
    cluster.settle()
    cluster.take_snapshot(node)
    cluster.input(node, lambda raft: raft.on_applier_lost())
    cluster.store(node)
    cluster.notify(node)
    assert (node.raft.snapshot.index, node.raft.log.base_index) == (10, 4)
    node.report_applied()
    cluster.run(2 * SETTINGS.heartbeat_ms)
    assert node.raft.log.base_index == 7


@pytest.mark.slow
def test_log_retention_is_also_limited_in_bytes(monkeypatch):
    monkeypatch.setattr("zraft.raft.log.MARK_BYTES", 1)
    for name, settings in (("MAX_KEPT_BYTES", SETTINGS._replace(snapshot_keep=100)), ("MAX_HELD_BYTES", SETTINGS)):
        cluster = elected_cluster()
        raft = cluster["n1"].raft
        raft.settings = settings
        if name == "MAX_HELD_BYTES":
            cluster.drop = lambda packet: packet.receiver == "n3" and type(packet.message) is AppendEntries
        for size_bytes, has_gone in ((100_000, False), (2, True)):
            monkeypatch.setattr(f"zraft.raft.snapshots.{name}", size_bytes)
            for _ in range(3):
                grow(cluster, "n1")
                cluster.run(100)
            assert (raft.log.base_index > 1) == has_gone, name


@pytest.mark.parametrize(("held", "base"), [(100, 1), (5, 8), (0, 10)])
def test_log_retention_for_an_active_follower_is_limited(held, base, monkeypatch):
    monkeypatch.setattr("zraft.raft.snapshots.MAX_HELD_ENTRIES", held)
    cluster = elected_cluster()
    cluster.drop = lambda packet: (
        packet.receiver == "n3" and type(packet.message) is AppendEntries and bool(packet.message.entries)
    )
    raft = cluster["n1"].raft
    for _ in range(4):
        grow(cluster, "n1")
        just_behind_it = raft.log.base_index
        cluster.run(100)
    assert raft.snapshot.index == 13 and just_behind_it == base
    assert raft.log.base_index == (1 if held == 100 else 10), "a snapshot replaces retained entries"


@pytest.mark.slow
@pytest.mark.parametrize("is_away", [False, True])
def test_idle_leader_compacts_once_a_follower_catches_up_or_stays_down(is_away):
    cluster = elected_cluster()
    raft = cluster["n1"].raft
    cluster.drop = lambda packet: packet.receiver == "n3" and (is_away or type(packet.message) is AppendEntries)
    for _ in range(3):
        grow(cluster, "n1")
    assert raft.snapshot.older_index == 7 and raft.log.base_index == 1
    if not is_away:
        cluster.drop = lambda packet: False
    cluster.run(1000)
    assert raft.log.base_index == (1 if is_away else 7), "a short outage does not end retention"
    cluster.run(2500)
    assert raft.log.base_index == 7


def test_an_older_snapshot_that_was_found_damaged_is_not_relied_on():
    cluster = elected_cluster(1)
    raft = cluster["n1"].raft
    raft.settings = SETTINGS._replace(snapshot_keep=100)
    for _ in range(3):
        grow(cluster, "n1")
    assert raft.snapshot.older_index == 7 and raft.log.base_index == 0
    disk = cluster["n1"].disk
    del disk.snapshots[0]
    raft.on_snapshot_saved(disk.saved())  # a restarted snapshot_writer has verified both files
    raft.settings = SETTINGS
    cluster.run(200)
    assert raft.log.base_index == 0


def test_gap_between_snapshot_and_log_stops_the_node():
    cluster = left_behind()
    node = cluster["n1"]
    cluster.stop(node)
    node.disk.snapshots = [node.disk.snapshots[0]._replace(index=3)]
    cluster.start(node)
    assert not node.running
    assert mentions(node.stop_reason, "log ... 4 ... snapshot ... 3")


def test_an_older_snapshot_is_enough_when_the_newer_one_is_damaged():
    cluster = left_behind()
    node = cluster["n2"]
    cluster.stop(node)
    del node.disk.snapshots[-1]
    cluster.start(node)
    cluster.run(300)
    assert node.applied == cluster["n1"].applied and node.raft.snapshot.index == 4


def test_node_stops_if_the_log_has_lost_applied_entries():
    cluster, node = follower([1, 1, 2])
    with pytest.raises(NodeMustStop, match=facts("4 ... applied ... log ... 3")):
        node.raft.on_applier_restarted(4, 0)


def test_long_replay_logs_its_progress():
    cluster = Cluster(1)
    node = cluster.elect("n1")
    cluster.propose(node, *[b"x"] * 99)
    cluster.run(20)
    cluster.restart("n1")
    raft = node.raft
    assert raft.applying._replay_until == raft.log.last_index == 100
    for index in (20, 40, 60, 80, 100):
        raft.now_ms += 600
        raft.on_applied(index)
    assert [note for note in raft.output.notes if "replaying" in note] == ["replaying the log: entry 60 of 100"]
    assert not raft.applying._replay_until


@pytest.mark.parametrize("has_ended", [True, False], ids=["ends", "hangs"])
def test_entries_wait_for_a_snapshot_that_the_log_has_outgrown_but_not_for_long(has_ended):
    cluster = elected_cluster(1)
    node = cluster["n1"]
    node.raft.limit_log(2 * MIB, 4 * MIB)
    node.raft.on_applied(1, snapshot_index=1)
    assert cluster.propose(node, bytes(MIB)) and cluster.propose(node, bytes(3 * MIB))
    assert not cluster.propose(node, b"waits")
    if has_ended:
        node.raft.on_applied(1, snapshot_index=0)
    else:
        cluster.run(MAX_SNAPSHOT_WAIT_MS + 100)
    assert cluster.propose(node, b"continues")
