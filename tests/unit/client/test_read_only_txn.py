"""A transaction that cannot write skips the log, unless the node is too old for that."""

import pytest

from zraft.client.writes import read_or_commit
from zraft.errors import InvalidRequest, Unsupported
from zraft.protocol.kinds import RequestKind
from zraft.txn import get, key, put, txn


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "entries"),
    [
        (([key("a").value == "1"], [get("a"), txn(then=[get("b")])]), 0),
        (([], [get("a")], [txn(otherwise=[put("b", "2")])]), 1),
        (([],), 1),
    ],
    ids=["read-only", "nested-put", "empty"],
)
def test_only_a_read_only_transaction_skips_the_log(client, store, arguments, entries):
    revision, index = client.set("a", "1"), store.machine.last_applied
    result = client.txn(*arguments)
    assert (result.succeeded, result.revision, store.machine.last_applied) == (True, revision, index + entries)


@pytest.mark.parametrize(("stale", "kind"), [(False, RequestKind.READ), (True, RequestKind.READ_HERE)])
def test_an_older_node_gets_the_command(stale, kind):
    steps = read_or_commit(txn(then=[get("a")]), None, stale)
    assert next(steps).kind == kind
    assert steps.throw(Unsupported("older version")).kind == RequestKind.COMMAND


def test_a_stale_transaction_cannot_write(client):
    with pytest.raises(InvalidRequest, match="without puts"):
        client.txn([], [put("a", "1")], stale=True)
