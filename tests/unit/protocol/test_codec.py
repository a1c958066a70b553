"""Round trips and validation errors of commands, queries and results."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.errors import ZraftError
from zraft.protocol.codec import (
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    CodecError,
    Op,
    Query,
    ResultCode,
    decode_command,
    decode_query,
    decode_result,
    encode_command,
    encode_query,
    encode_result,
    prefix_end,
)

KEY, VALUE = b"k" * MAX_KEY_BYTES, b"v" * MAX_VALUE_BYTES


@pytest.mark.parametrize(
    ("op", "arguments"),
    [
        (Op.CLOSE_SESSION, ()),
        (Op.SET, (KEY, VALUE)),
        (Op.SET, (b"", b"")),
        (Op.DELETE, (KEY,)),
        (Op.CAS, (KEY, None, VALUE)),
        (Op.CAS, (KEY, VALUE, b"")),
    ],
)
def test_command_round_trip(op, arguments):
    data = encode_command(7, 2**64 - 1, 5, op, *arguments)
    assert decode_command(data) == (7, 2**64 - 1, 5, op, arguments)


def test_encoding_matches_the_format():
    assert msgpack.unpackb(encode_command(9, 3, 1, Op.CAS, b"k", None, b"v")) == [9, 3, 1, 5, b"k", None, b"v"]
    assert msgpack.unpackb(encode_command(0, 0, 0, Op.OPEN_SESSION)) == [0, 0, 0, 1]
    assert msgpack.unpackb(encode_query(Query.RANGE, b"a", None, 10, 20)) == [2, b"a", None, 10, 20]
    assert msgpack.unpackb(encode_result(ResultCode.BAD_COMMAND, "why")) == [2, "why"]
    assert [(code.name, code.value) for code in ResultCode] == [
        ("OK", 0), ("SESSION_UNKNOWN", 1), ("BAD_COMMAND", 2), ("ALREADY_ANSWERED", 3), ("TOO_MANY_UNANSWERED", 4),
        ("FORGOTTEN", 5), ("FUTURE", 6), ("LEASE_UNKNOWN", 7), ("LEASE_EXISTS", 8), ("KEY_UNKNOWN", 9),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ([], "at least 4 fields"),
        ([1, 2, 0], "at least 4 fields"),
        (["1", 2, 0, 3], "session must be an integer"),
        ([True, 2, 0, 3], "session must be an integer"),
        ([-1, 2, 0, 3], "session must be an integer"),
        ([1, 2.0, 0, 3], "number must be an integer"),
        ([1, -2, -3, 3], "number must be an integer"),
        ([1, 2, None, 3], "acknowledged must be an integer"),
        ([1, 2, -1, 3], "acknowledged must be an integer"),
        ([1, 2, 0, b"3"], "op must be an integer"),
        ([1, 2, 0, True], "op must be an integer"),
        ([1, 0, 0, 3, b"k", b"v"], "number must be above acknowledged"),
        ([1, 2, 2, 3, b"k", b"v"], "number must be above acknowledged"),
        ([1, 0, 0, 1], "session 0"),
        ([0, 1, 0, 1], "session 0"),
    ],
)
def test_invalid_envelope_raises_a_clear_error(fields, message):
    with pytest.raises(CodecError, match=message):
        decode_command(msgpack.packb(fields))


def test_encoding_validates_like_decoding():
    with pytest.raises(CodecError, match="limit is 4096"):
        encode_command(1, 1, 0, Op.DELETE, KEY + b"k")
    with pytest.raises(CodecError, match="number must be above acknowledged"):
        encode_command(1, 1, 1, Op.DELETE, b"k")
    with pytest.raises(CodecError, match="number must be an integer"):
        encode_command(1, 2**64, 1, Op.DELETE, b"k")
    with pytest.raises(CodecError, match="limit is 4096"):
        encode_query(Query.GET, KEY + b"k")
    with pytest.raises(CodecError, match="range limit must be an integer"):
        encode_query(Query.RANGE, b"", None, 2**64, 1)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ([], "begins with an integer"),
        ([True, b"k"], "begins with an integer"),
        ([99, b"k"], r"unknown query 99; known are 1 \(GET\), 2 \(RANGE\), 3 \(WATCH\)"),
        ([3, b"", None], "watch takes 3 arguments"),
        ([3, True, b"", None], "watch since must be an integer"),
        ([3, -1, b"", None], "watch since must be an integer"),
        ([3, 0, None, None], "range start must be bytes"),
        ([3, 0, b"", 7], "range end must be bytes"),
        ([1], "takes 1 arguments"),
        ([1, KEY + b"k"], "limit is 4096"),
        ([2, b"", None, 1], "range takes 4 arguments"),
        ([2, None, None, 1, 1], "range start must be bytes"),
        ([2, KEY + b"00", None, 1, 1], "range start has 4098 bytes"),
        ([2, b"", "z", 1, 1], "range end must be bytes"),
        ([2, b"", None, 0, 1], "range limit must be an integer from 1"),
        ([2, b"", None, 1, 0], "range max_bytes must be an integer from 1"),
        ([2, b"", None, True, 1], "range limit must be an integer from 1"),
    ],
)
def test_invalid_query_raises_a_clear_error(fields, message):
    with pytest.raises(CodecError, match=message):
        decode_query(msgpack.packb(fields))


def test_query_round_trip():
    after_longest_key = KEY + b"\0"
    for query, arguments in [(Query.GET, (KEY,)), (Query.RANGE, (after_longest_key, after_longest_key, 1, 2**64 - 1))]:
        assert decode_query(encode_query(query, *arguments)) == (query, arguments)


def test_result_entries_decode_as_tuples():
    entry = (b"k", b"v", 3, 9, 4)
    assert decode_result(encode_result(ResultCode.OK, [entry, entry], True, 9)) == (0, (entry, entry), True, 9)
    assert decode_result(encode_result(77)) == (77,)


@pytest.mark.parametrize(
    "data", [b"", b"\x90", b"\xc0", b"\x91\xc3", msgpack.packb({}), b"\x91\0\0", b"\xdd\xff\xff\xff\xff"]
)
def test_malformed_result_is_rejected(data):
    with pytest.raises(CodecError, match="not a result"):
        decode_result(data)


@pytest.mark.parametrize("decode", [decode_command, decode_query])
@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(b"\xc1", id="reserved byte"),
        pytest.param(b"\xc0", id="nil"),
        pytest.param(msgpack.packb([1, 2, 0, 3, b"k", b"v"])[:-1], id="cut short"),
        pytest.param(msgpack.packb([1, b"k"]) + b"\0", id="trailing byte"),
        pytest.param(msgpack.packb([1, {}]), id="map"),
        pytest.param(msgpack.packb([1, msgpack.ExtType(5, b"x")]), id="extension"),
        pytest.param(msgpack.packb([1, 2, 0, 3, "k"])[:-1] + b"\xff", id="string that is not UTF-8"),
    ],
)
def test_malformed_request_is_rejected(decode, data):
    with pytest.raises(CodecError):
        decode(data)


@pytest.mark.parametrize("decode", [decode_command, decode_query])
def test_nested_array_headers_allocate_nothing(decode):
    # 500 nested arrays, each claiming about as many elements as the input has bytes.
    hostile = b"\xdd\x00\x01\x00\x00" * 500 + b"\0" * 0x10000
    tracemalloc.start()
    try:
        with pytest.raises(CodecError):
            decode(hostile)
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


def test_codec_error_is_a_zraft_error():
    assert issubclass(CodecError, ZraftError)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_codec_error(data):
    for decode in (decode_command, decode_query, decode_result):
        try:
            decode(data)
        except CodecError as error:
            assert "\n" not in str(error)


@given(st.binary(max_size=4), st.binary(max_size=6))
def test_prefix_end_bounds_exactly_the_keys_that_begin_with_the_prefix(prefix, key):
    end = prefix_end(prefix)
    assert (prefix <= key and (end is None or key < end)) == key.startswith(prefix)


def test_prefix_end_of_prefixes_without_a_successor():
    assert prefix_end(b"") is None
    assert prefix_end(b"\xff\xff") is None
    assert prefix_end(b"a\xff") == b"b"


@pytest.mark.parametrize(
    ("query", "word"),
    [((Query.READ, 0), "max_bytes"), ((Query.LEASES, None, 9, ""), "owner"), ((Query.LEASES, "1", 9), "lease")],
)
def test_a_malformed_query_is_rejected(query, word):
    with pytest.raises(CodecError, match=word):
        encode_query(*query)
