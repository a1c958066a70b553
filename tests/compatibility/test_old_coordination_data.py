"""A data directory and a backup from 0.2.0 load completely, including leases, held locks and queue items."""

import shutil

import pytest

from tests.compatibility.opened_archive import restore_archived
from tests.compatibility.released import CURRENT_CODE, Cluster, cli, interpreter

PARTS = ("in-snapshot", "in-log")
WRITES = (
    "client.set(part + '/leased', 'v', lease=client.grant_lease(3600))",
    "client.set(part + '/ttl', 'v', ttl=3600)",
    "Lock(client, part + '/lock', ttl=3600).acquire()",
    "[(queue := Queue(client, part + '/queue', ttl=3600)).put(value) for value in 'abc']",
    "queue.take()",
    "Counter(client, part + '/counter').add(7)",
)
KEYS = "[[e.key, e.value, e.version, e.create_revision, e.mod_revision, e.lease] for e in client.range('')]"
LEASES = "[[lease.id, lease.ttl] for lease in client.leases()]"


@pytest.fixture(scope="module")
def stored(releases):
    """A killed node of 0.2.0 with a backup in its folder, and the results of some queries before it was killed."""
    with Cluster(releases["0.2.0"], nodes=1) as cluster:
        cluster.start()
        node = cluster.nodes["n1"]
        with interpreter(cluster.code, cluster) as old:
            old(", ".join((f"(part := {PARTS[0]!r})", *WRITES)))
            cli(cluster.code, "-c", node.config_path, "compact")
            old(", ".join((f"(part := {PARTS[1]!r})", *WRITES)))
            expected = {query: old(query) for query in (KEYS, LEASES)}
            # Copied before the backup is taken, which moves everything into a snapshot.
            node.kill()
        shutil.copytree(cluster.folder / "n1", cluster.folder / "killed")
        cluster.start()
        cli(cluster.code, "-c", node.config_path, "backup", cluster.folder / "backup")
        node.kill()
        yield cluster.folder, expected


@pytest.fixture(scope="module", params=["data directory", "backup"])
def opened(stored, request):
    """A current client of a current node with that data, and the results of the same queries."""
    folder, expected = stored
    with Cluster(CURRENT_CODE, nodes=1) as cluster:
        if request.param == "backup":
            restore_archived(cluster.nodes["n1"], folder / "backup")
        else:
            shutil.copytree(folder / "killed", cluster.folder / "n1")
        cluster.start()
        with interpreter(CURRENT_CODE, cluster) as new:
            yield new, {query: new(query) for query in expected}
        assert cluster.complaints() == []


def test_keys_and_leases_are_unchanged(stored, opened):
    (_, expected), (_, found) = stored, opened
    assert len(expected[LEASES]) == 4 * len(PARTS)
    assert found == expected


@pytest.mark.parametrize("part", PARTS)
def test_a_lock_is_held_until_its_lease_ends(opened, part):
    new, _ = opened
    assert not new(f"(lock := Lock(client, '{part}/lock')).acquire(timeout=0)")
    new(f"client.revoke_lease((holder := client.range('{part}/lock/')[0]).lease)")
    assert new("lock.acquire(timeout=15) and lock.token > holder.create_revision")


@pytest.mark.parametrize("part", PARTS)
def test_an_item_is_claimed_until_its_lease_ends(opened, part):
    new, _ = opened
    assert new(f"(queue := Queue(client, '{part}/queue')).size()") == 3
    take = "(item := queue.take(15)).value, item.done()"
    assert [new(take), new(take), new("queue.take(0)")] == [["b", True], ["c", True], None]
    new(f"client.revoke_lease(client.range('{part}/queue/claims/')[0].lease)")
    assert new(take) == ["a", True]
