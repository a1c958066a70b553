"""The gateway builds its responses from the rows of a range."""

import pytest

from zraft.etcd.ranges import range_response, response_bytes
from zraft.etcd.rows import Rows
from zraft.etcd.rpc_pb2 import KeyValue, RangeRequest, ResponseHeader

ROWS = [(b"a", b"zz", 1, 2, 3, -4), (b"b", b"", 5, 6, 7, 0), (b"cc", b"y", 8, 9, 10, 11)]


def message(row):
    names = "key", "value", "create_revision", "mod_revision", "version", "lease"
    return KeyValue(**dict(zip(names, row, strict=True)))


def test_a_response_has_every_field_of_every_page():
    found = Rows(ROWS[:1], 4, True, 9)
    found += Rows(ROWS[1:], 3, True, 12)
    response = range_response(RangeRequest(), found, ResponseHeader(revision=found.revision))
    assert list(response.kvs) == list(map(message, ROWS))
    assert (response.count, response.more, response.header.revision, found.data_bytes) == (4, True, 9, 7)


def test_keys_without_values_count_toward_the_size():
    assert response_bytes(Rows([(b"key", None, 1, 1, 1, 0)], 1, False, 1)) == 63


def test_values_that_were_read_only_for_sorting_are_left_out():
    request = RangeRequest(sort_target="VALUE", keys_only=True, limit=2)
    found = Rows(ROWS, 3, False, 9)
    response = range_response(request, found, ResponseHeader())
    assert [(each.key, each.value, each.lease) for each in response.kvs] == [(b"b", b"", 0), (b"cc", b"", 11)]
    assert response.more and found == ROWS  # a transaction may use the same rows again


@pytest.mark.parametrize("row", [(b"a", b"v"), (*ROWS[0], 0), 1, (1, b"v", 1, 1, 1, 0), (b"a", 1, 1, 1, 1, 0)], ids=str)
def test_a_malformed_row_is_noticed_while_the_client_converts_it(row):
    with pytest.raises((TypeError, ValueError)):
        Rows([row], 1, False, 1)
