"""A watch that is receiving a bulk delete in fragments survives the crash of the leader."""

from zraft.local.cluster import eventually
from zraft.testing import Cluster

KEYS = [b"bulk/%02d" % number for number in range(40)]
VALUE = bytes(300_000)  # one per fragment


def test_the_leader_crashes_between_two_fragments():
    with Cluster(3) as cluster:
        cluster.start()
        with cluster.client(timeout=30) as client:
            client.set_many(dict.fromkeys(KEYS, VALUE))
            watch = client.watch("bulk/", prefix=True, previous=True)
            client.delete_prefix("bulk/")

            def has_fragments():
                assert watch.next(0) is None
                return watch._position._fragments

            eventually("a fragment arrives", has_fragments, 30)
            cluster.leader().kill()
            changes = [watch.next(30) for _ in KEYS]
    assert [change.key for change in changes] == KEYS
    assert all(change.previous.value == VALUE for change in changes)
