"""The hand-written request for the end of a job is equivalent to the one that the builders produce."""

import pytest

from zraft.client import txn
from zraft.client.namespace import full_request
from zraft.client.values import key_value
from zraft.protocol.codec import Op, pack_command
from zraft.recipes.queue.acknowledge_and_claim import acknowledge_and_claim_request
from zraft.recipes.queue.claimer import Use

ITEM, USE = b"q/items/1", Use(7, b"q/claims/1", 30)


@pytest.mark.parametrize("prefix", [b"", b"app/"])
@pytest.mark.parametrize("outcome", ["claimed", "empty", "lost"])
def test_the_request_and_its_result_equal_those_of_the_builders(prefix, outcome):
    operations = [txn.delete(ITEM), txn.delete(USE.key), txn.claim("q", USE.lease_id)]
    expected = full_request(prefix, txn.transaction(txn.txn(USE.exists, operations)))
    request = acknowledge_and_claim_request(prefix, b"q", ITEM, USE.key, USE.token, USE.lease_id)
    assert request._replace(convert=None) == expected._replace(convert=None)
    assert len({pack_command(1, 1, 0, Op.TRANSACTION, each.arguments) for each in (request, expected)}) == 1

    row = (prefix + b"q/items/2", b"payload", 3, 4, 5, 6) if outcome == "claimed" else None
    response = (0, 31, False, ()) if outcome == "lost" else (0, 31, True, ((1, ()), (1, ()), (row,)))
    result, wanted = request.convert(response), expected.convert(response)
    assert result == wanted._replace(results=wanted.results[-1:])
    if row is not None:
        assert vars(result.results[0]) == vars(key_value(row))
