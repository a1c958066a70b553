"""Watches on real nodes: streams, fragments, and programs that are slower than the writes."""

import asyncio

from zraft import AsyncClient
from zraft.client.core.watches.streams import Streams
from zraft.local.cluster import eventually
from zraft.testing import Cluster

KEYS = [b"bulk/%02d" % number for number in range(40)]
VALUE = bytes(300_000)  # one per fragment


async def test_the_leader_crashes_between_two_fragments():
    with Cluster(3) as cluster:
        cluster.start()
        leader = cluster.leader()
        async with AsyncClient(cluster.endpoints, timeout=30) as client:
            await client.set_many(dict.fromkeys(KEYS, VALUE))
            since = await client.revision()
            await client.delete_prefix("bulk/")
            watch = await client.watch("bulk/", prefix=True, previous=True, since=since)
            while not watch._reader.subscription.stream.position._fragments:
                await asyncio.sleep(0)
            leader.kill()  # blocks the event loop, so the remaining fragments must come from the next leader
            changes = [await watch.next(30) for _ in KEYS]
    assert [change.key for change in changes] == KEYS
    assert all(change.previous.value == VALUE for change in changes)


def test_identical_watches_share_a_stream_that_survives_its_leader(monkeypatch):
    requests, request = [], Streams._request
    monkeypatch.setattr(Streams, "_request", lambda *args: requests.append(None) or request(*args))
    with Cluster(3) as cluster:
        cluster.start()
        with cluster.client(timeout=30) as client, cluster.client(timeout=30) as writer:
            watches, seen, revisions = [client.watch("k") for _ in range(20)], [], []

            def publish():
                revisions.append(writer.set("k", ""))
                seen.append({watch.next(30).revision for watch in watches})

            for number in range(200):
                publish()
                if number == 100:
                    cluster.leader().kill()
    assert seen == [{revision} for revision in revisions]
    assert len(requests) < 50, "a long poll for each change would make 200"


def test_a_watch_that_is_not_being_read_outlasts_the_history(make_cluster):
    with make_cluster(1, history_bytes=4 * 1024 * 1024).client(timeout=30) as client:
        watch = client.watch("shop/", prefix=True)
        first = client.set("shop/a", "")
        for _ in range(8):
            revision = client.set("model", bytes(1024 * 1024))
            client.set("model", bytes(1024 * 1024))
            eventually("the watch advances", lambda at=revision: watch._reader.subscription.received >= at, 30)
        last = client.set("shop/b", "")
        assert [watch.next(30).revision for _ in range(2)] == [first, last]
