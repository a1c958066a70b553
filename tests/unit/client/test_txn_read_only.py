"""A transaction that cannot write skips the log, unless the node is too old for that."""

import pytest

from zraft.errors import InvalidRequest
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


def test_a_stale_transaction_cannot_write(client):
    with pytest.raises(InvalidRequest, match="without puts"):
        client.txn([], [put("a", "1")], stale=True)
