"""Shared helpers for tests of membership changes."""

import json

from tests.unit.raft.cluster_harness import Cluster
from zraft.messages import EntryKind
from zraft.raft import Membership
from zraft.raft.change import ChangeRejected, parse_change

STORES = {f"n{number}": 100 + number for number in range(1, 10)}


def at(name):
    return {"client": f"tcp://{name}:1", "peer": f"tcp://{name}:2"}


def add(name, learner=False):
    return {"op": "add", "id": name, **at(name), "learner": learner}


def remove(name):
    return {"op": "remove", "id": name}


def change_to(*voters, new=()):
    return {"op": "set", "voters": list(voters), "nodes": {name: at(name) for name in new}}


def elected_cluster(size=3, *waiting):
    """Return a cluster led by n1, plus the nodes in `waiting`, which are ready to be added."""
    cluster = Cluster(size)
    for name, node in cluster.nodes.items():
        node.store_id = STORES[name]
        node.begin()
        cluster.tick(node)
    for name in waiting:
        cluster.join(name, STORES[name])
    cluster.elect("n1")
    cluster.settle()
    return cluster


def ask(cluster, change, stores=STORES, name="n1"):
    """Request a change from node `name`, and return the index of its first entry."""

    def begin(raft):
        try:
            wanted = parse_change(raft.membership, json.dumps(change).encode())
            return int(raft.change_members(wanted, {node: stores[node] for node in wanted.joining}))
        except ChangeRejected as refusal:
            return refusal

    result = cluster.input(cluster[name], begin)
    if isinstance(result, ChangeRejected):
        raise result
    return int(result)


def members(node):
    return node.raft.membership


def done(cluster, *voters):
    """Whether a leader has committed exactly these voters, with no change in progress."""
    leaders = [node for node in cluster.leaders() if node.raft.config_index <= node.raft.commit_index]
    return any(set(members(node).voters) == set(voters) and not members(node).is_changing for node in leaders)


def until(cluster, *voters, ms=5_000):
    assert cluster.run(ms, until=lambda: done(cluster, *voters)), [node.notes[-5:] for node in cluster.nodes.values()]
    cluster.run(100)  # let the followers learn of the commit
    return cluster.leader()


def carry_out(cluster, change, *voters, stores=STORES):
    """Request a change from n1, wait until `voters` are the voters, and return the leader."""
    ask(cluster, change, stores)
    return until(cluster, *voters)


def config_entries(node):
    entries = [node.entry(index) for index in range(1, node.raft.log.last_index + 1)]
    return [Membership.decode(entry.data) for entry in entries if entry.kind == EntryKind.CONFIG]
