"""Cluster setups in which a follower needs a snapshot."""

from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, Cluster
from tests.unit.raft.model_disk import Snapshot
from zraft.messages import Entry, EntryKind


def snapshot(cluster, *names):
    """Take a durable snapshot on each of these nodes."""
    for name in names:
        cluster.take_snapshot(cluster[name])
    cluster.settle()


def grow(cluster, *names):
    """Commit three entries, then take a snapshot on each of these nodes."""
    cluster.propose(cluster.leader(), b"x", b"y", b"z")
    cluster.run(60)  # so that followers know of the commit
    snapshot(cluster, *names)


def left_behind(size=3):
    """Return a cluster led by n1 in which n3 is partitioned and has only entry 1.

    The other nodes have entries 5 to 10, and snapshots at 4 and 7.
    """
    cluster = Cluster(size)
    cluster.elect("n1")
    cluster.run(200)
    cluster.isolate("n3")
    cluster.run(MAX_TIMEOUT_MS + 10)
    for _ in range(2):
        grow(cluster, *[name for name in cluster.nodes if name != "n3"])
    cluster.propose(cluster["n1"], b"x", b"y", b"z")
    cluster.settle()
    assert cluster["n1"].raft.log.base_index == 4 == cluster["n1"].disk.base[0]
    assert cluster["n1"].raft.snapshot.index == 7 and cluster["n3"].raft.log.last_index == 1
    return cluster


def settled(cluster, within_ms=3_000):
    """Heal the network, and check that n3 catches up with n1."""
    cluster.heal()
    want = cluster["n1"].applied
    assert cluster.run(within_ms, until=lambda: len(cluster["n3"].applied) >= len(want) and not cluster.network)
    assert cluster["n3"].applied == cluster.leader().applied


def follower(log):
    """n2 in term 3 with a log of these terms; n1 leads."""
    cluster = Cluster(3, check=False)
    cluster.write_log("n2", log, term=3)
    return cluster, cluster["n2"]


def saved_snapshot(node, index, term):
    """Put a snapshot on the node's disk and return its description."""
    entries = [Entry(min(term, 1 + place // 2), 0, EntryKind.COMMAND, b"%d" % place) for place in range(index)]
    config = node.initial._replace(cluster_id=9).encode()
    node.disk.save(Snapshot(index, term, config, tuple(entries)))
    return node.disk.saved()
