"""Locks with nodes that have compacted their history, lack the index of contenders, or belong to a new cluster."""

import pytest

from tests.unit.eventually import eventually
from zraft import LockLost, txn
from zraft.protocol.codec import Query, ResultCode, decode_query, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.recipes import Election, Lock, Semaphore


def test_a_holder_reads_its_key_when_its_watch_has_missed_changes(node, client):
    forgotten = ResponseStatus.OK, encode_result(ResultCode.FORGOTTEN, 50)
    node.intercept = lambda item: forgotten if item[1] == RequestKind.WATCH else None
    with Lock(client, "a", ttl=600) as lock:
        node.wait_for(RequestKind.WATCH, 3)
        assert not lock.lost
        client.delete(lock.key)
        eventually(lambda: lock.lost)


def test_a_fence_fails_in_a_restored_cluster_that_still_has_the_key(store, client):
    with Lock(client, "a", ttl=600) as lock:
        store.cluster_id += 1
        eventually(lambda: lock.lost)
        assert client.get(lock.key) is not None
        with pytest.raises(LockLost):
            client.set("data", "stale", fence=lock)


def test_a_pending_transaction_is_fenced_in_a_restored_cluster(node, store, client):
    node.intercept = lambda item: node.DROP if item[1] == RequestKind.WATCH else None  # so the write finds out first
    with Lock(client, "a", ttl=600) as lock:
        node.wait_for(RequestKind.WATCH, 1)
        store.cluster_id += 1
        assert not client.txn([lock.held], [txn.put("data", "stale")]).succeeded


@pytest.mark.slow
@pytest.mark.parametrize("can_filter", [True, False])
def test_nodes_without_the_index_are_scanned(node, client, can_filter):
    def intercept(item):
        if item[1] != RequestKind.READ:
            return None
        query, arguments = decode_query(item[2])
        if query > Query.LEASES:
            return ResponseStatus.OK, encode_result(ResultCode.BAD_COMMAND, f"unknown query {query}")
        if query == Query.READ and arguments[2].conditions and not can_filter:
            return ResponseStatus.OK, encode_result(ResultCode.BAD_COMMAND, "too many keys")
        return None

    node.intercept = intercept
    client.set_many({f"a/{number}": bytes(1_000_000) for number in range(5)})
    with Lock(client, "a/nested"), Lock(client, "a") as lock:
        assert not Semaphore(client, "a", 1).acquire(blocking=False)
        assert Election(client, "a").leader() == (lock.key, b"writer")
