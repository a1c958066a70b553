"""Each zraft error becomes the etcd error that clients expect, whichever version the node runs."""

import pytest

from tests.unit.client.scripted_cluster import Script
from zraft import errors as zraft
from zraft.client import requests, txn
from zraft.etcd.errors import ClusterReplaced, Code, Compacted
from zraft.etcd.store import translated
from zraft.protocol.limits import MAX_KEY_BYTES
from zraft.protocol.wire.clients import ResponseStatus

TOO_LARGE = Code.INVALID_ARGUMENT, "etcdserver: request is too large"
TOO_MANY = Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
DUPLICATE = Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
NO_LEASE = Code.NOT_FOUND, "etcdserver: requested lease not found"
TIMED_OUT = Code.UNAVAILABLE, "etcdserver: request timed out"
COMPACTED = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"

# The texts of all released versions.
REJECTIONS = {
    "a lease is an integer from -9223372036854775808 to 9223372036854775807, but not 0": NO_LEASE,
    "a transaction cannot put a key twice, or put and delete it": DUPLICATE,
    "a transaction has at most 128 elements in a list and 1024 in all": TOO_MANY,
    "transactions are nested at most 8 deep": TOO_MANY,
    "5000000 bytes; the limit is 4194304": TOO_LARGE,
    "key has 9000 bytes; the limit is 4096": TOO_LARGE,
    "one command changes 4096 keys at most, and 4194304 bytes of keys and values": TOO_LARGE,
    "one command deletes 65536 keys at most: delete smaller ranges": TOO_LARGE,
    "a transaction answers 4194304 bytes at most: its reads need a limit": TOO_LARGE,
    "a lease has 4096 keys at most, and 4194304 bytes of keys and values": TOO_LARGE,
    "a lease has 65536 keys at most: attach further keys to another lease": TOO_LARGE,
    "cannot list the 9 keys of lease 7 (1048576 bytes at most): read them with a range": TOO_LARGE,
    "quota exceeded: the store is full": (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    "permission denied: app needs write permission": (Code.PERMISSION_DENIED, "etcdserver: permission denied"),
    "something else": (Code.INVALID_ARGUMENT, "zraft: set: something else"),
}


def status_of(error):
    result = translated(error)
    return result.code, result.message


@pytest.mark.parametrize("text", REJECTIONS)
def test_the_rejection_of_a_node(text):
    script = Script()
    outcome = script.set()
    script.response(script.next_attempt(), ResponseStatus.INVALID, text.encode())
    assert status_of(outcome.error) == REJECTIONS[text]


@pytest.mark.parametrize(
    ("build", "status"),
    [
        (lambda: requests.set_key(bytes(MAX_KEY_BYTES + 1), b""), TOO_LARGE),
        (lambda: txn.transaction(txn.txn(then=[txn.put("k", "")] * 2), "txn"), DUPLICATE),
        (lambda: txn.transaction(txn.txn(then=[txn.get("k")] * 129), "txn"), TOO_MANY),
    ],
)
def test_a_rejection_by_the_client(build, status):
    with pytest.raises(zraft.InvalidRequest) as raised:
        build()
    assert status_of(raised.value) == status


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (zraft.Unavailable("x"), TIMED_OUT),
        (zraft.Closed("x"), TIMED_OUT),
        (zraft.OutcomeUnknown("x"), TIMED_OUT),
        (zraft.FutureRevision(5), (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")),
        (zraft.KeyNotFound("x"), (Code.INVALID_ARGUMENT, "etcdserver: key not found")),
        (zraft.LeaseNotFound("x"), NO_LEASE),
        (zraft.LeaseExists("x"), (Code.FAILED_PRECONDITION, "etcdserver: lease already exists")),
        (zraft.RevisionCompacted(5), COMPACTED),
        (zraft.Compacted(5), COMPACTED),
    ],
)
def test_an_exception_class(error, status):
    assert status_of(error) == status


def test_a_compaction_names_the_oldest_readable_revision():
    read, watch = translated(zraft.RevisionCompacted(5)), translated(zraft.Compacted(5))
    assert (type(read), read.oldest, type(watch), watch.oldest) == (Compacted, 5, Compacted, 6)
    assert type(translated(zraft.Compacted(5, cluster="07"))) is ClusterReplaced
