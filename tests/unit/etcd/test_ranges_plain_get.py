"""The short path for the read of one key must equal the general one."""

import pytest

from zraft.etcd.ranges import plain_get, range_response, read_of
from zraft.etcd.rows import rows_request
from zraft.etcd.rpc_pb2 import RangeRequest, ResponseHeader
from zraft.protocol.limits import MAX_KEY_BYTES

OPTIONS = [field for field in RangeRequest.DESCRIPTOR.fields if field.name not in ("key", "limit", "revision")]


@pytest.mark.parametrize("rows", [(), ((b"a", b"value", 2, 3, 4, 5),)])
@pytest.mark.parametrize("revision", [-1, 0, 7])
def test_the_query_and_the_response_are_those_of_a_range(rows, revision):
    request = RangeRequest(key=b"a", limit=1, revision=revision)
    short, general = plain_get(request, 100), rows_request(read_of(request), max(0, revision), 100, 0, False)
    assert short._replace(convert=None) == general._replace(convert=None)
    result = (0, rows, len(rows), False, 9)
    assert short.convert(result) == range_response(request, general.convert(result), ResponseHeader(revision=9))


@pytest.mark.parametrize("field", OPTIONS, ids=lambda field: field.name)
def test_any_other_option_needs_the_general_path(field):
    value = b"z" if field.type == field.TYPE_BYTES else 1
    assert plain_get(RangeRequest(key=b"a", **{field.name: value}), 100) is None


@pytest.mark.parametrize(("size", "is_plain"), [(0, False), (MAX_KEY_BYTES, True), (MAX_KEY_BYTES + 1, False)])
def test_an_invalid_key_is_left_to_the_general_path(size, is_plain):
    assert (plain_get(RangeRequest(key=bytes(size)), 100) is not None) == is_plain
