"""`zraft.protocol.wire`: valid messages round-trip, and malformed input raises only WireError."""

from typing import get_type_hints

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sampling import examples
from tests.unit.message_strategies import ENTRIES, NUMBERS, TEXTS, of_class
from zraft.bus.encoding import pack_bus, unpack_bus
from zraft.messages import (
    BUS_MESSAGES,
    PEER_MESSAGES,
    AppendEntries,
    AppendResponse,
    Entry,
    Heartbeat,
    RequestVote,
)
from zraft.protocol.wire.clients import (
    CLIENT_VERSION,
    MAX_REQUESTS_PER_FRAME,
    ResponseFrame,
    TermCondition,
    TermReport,
    pack_condition,
    pack_requests,
    pack_responses,
    pack_term_report,
    split_condition,
    unpack_requests,
    unpack_responses,
    unpack_term_report,
)
from zraft.protocol.wire.peers import (
    PEER_VERSION,
    EntriesCache,
    PeerFrame,
    pack_entries,
    pack_peer,
    pack_peer_frame,
    unpack_entries,
    unpack_peer,
    unpack_peer_frame,
)
from zraft.protocol.wire.values import MAX_FRAME_BYTES, WireError

quick = settings(max_examples=examples(25))
thorough = settings(max_examples=examples(100))

BODIES = st.lists(st.binary(max_size=9), max_size=4).map(tuple)
ITEMS = st.lists(st.tuples(NUMBERS, NUMBERS, st.binary(max_size=20)), max_size=4).map(tuple)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.floats() | TEXTS | st.binary(max_size=9),
    lambda inner: st.lists(inner, max_size=6) | st.dictionaries(TEXTS | st.integers(0, 9), inner, max_size=3),
    max_leaves=12,
)


# ---- round trips


@pytest.mark.parametrize("cls", BUS_MESSAGES, ids=lambda cls: cls.__name__)
@quick
@given(data=st.data())
def test_bus_round_trip(cls, data):
    message = data.draw(of_class(cls))
    envelope = unpack_bus(pack_bus("consensus", 3, 7, message))
    assert envelope == ("consensus", 3, 7, message)
    assert repr(envelope.message) == repr(message), "nested records keep their types too"


@pytest.mark.parametrize("cls", PEER_MESSAGES, ids=lambda cls: cls.__name__)
@quick
@given(data=st.data())
def test_peer_round_trip(cls, data):
    message = data.draw(of_class(cls))
    body = pack_peer(message, EntriesCache())
    back = unpack_peer(body)
    assert back == message
    assert type(back) is cls
    if cls is AppendEntries:
        assert all(type(entry) is Entry for entry in back.entries)


@quick
@given(st.builds(PeerFrame, NUMBERS, TEXTS, NUMBERS, TEXTS, TEXTS, NUMBERS, BODIES, NUMBERS, st.just(())))
def test_peer_frame_round_trip(frame):
    assert unpack_peer_frame(pack_peer_frame(frame)) == frame
    for bodies, part in (((), (7,)), ((b"x",), (7, 0, 1))):
        in_parts = frame._replace(bodies=bodies, part=part)
        assert unpack_peer_frame(pack_peer_frame(in_parts)) == in_parts


def test_unknown_trailing_fields_are_ignored():
    """This keeps nodes of different versions compatible during a rolling upgrade."""
    frame = PeerFrame(1, "n1", 2, "tcp://a", "n2", 3, (b"x",))
    assert unpack_peer_frame(msgpack.packb([PEER_VERSION, *frame, "new"])) == frame
    heartbeat = Heartbeat(3, 4, 5)
    assert unpack_peer(msgpack.packb([PEER_MESSAGES.index(Heartbeat), *heartbeat, "new", 7])) == heartbeat

    statement = TermReport(3, 4, 5)
    assert unpack_term_report(msgpack.packb([*statement, "new"])) == statement
    condition = TermCondition(3, 4, (5, 6))
    packed = msgpack.packb([*condition, "new"])
    assert split_condition(len(packed).to_bytes(2, "big") + packed + b"rest") == (condition, b"rest")


POSITIVE = st.integers(1, (1 << 64) - 1)


@quick
@given(POSITIVE, POSITIVE, POSITIVE, st.lists(POSITIVE, max_size=9), st.binary(max_size=9))
def test_terms_round_trip(cluster, store, term, stores, result):
    statement, condition = TermReport(cluster, store, term), TermCondition(cluster, term, tuple(stores))
    assert unpack_term_report(pack_term_report(statement)) == statement
    assert split_condition(pack_condition(condition) + result) == (condition, result)
    assert condition.holds(statement) == (store in stores)


def test_an_unknown_or_malformed_term_satisfies_no_condition():
    assert unpack_term_report(b"") is None
    assert not TermCondition(1, 1, (0, 1)).holds(None)
    for fields in ([0, 1, 1], [1, 0, 1], [1, 1, 0], [1, 1], [1, 1, True], [1, 1, "1"], [1, 1, 1.0]):
        with pytest.raises(WireError):
            unpack_term_report(msgpack.packb(fields))
    for fields in ([0, 1, [1]], [1, 0, [1]], [1, 1], [1, 1, 1], [1, 1, ["1"]]):
        packed = msgpack.packb(fields)
        with pytest.raises(WireError):
            split_condition(len(packed).to_bytes(2, "big") + packed)


@quick
@given(NUMBERS, ITEMS)
def test_client_frames_round_trip(epoch, items):
    assert unpack_requests(pack_requests(items)) == items
    assert unpack_responses(pack_responses(epoch, items)) == ResponseFrame(epoch, items)


@quick
@given(st.lists(ENTRIES, max_size=5))
def test_entries_round_trip(entries):
    assert unpack_entries(pack_entries(entries)) == entries


def test_the_cache_encodes_each_run_once():
    cache = EntriesCache()
    run, equal_run = (Entry(1, 2, 1, b"x"),), (Entry(1, 2, 1, b"x"),)
    other = (Entry(1, 2, 1, b"y"),)
    first = cache.pack(run)
    assert cache.pack(run) is first
    assert cache.pack(other) == pack_entries(other)
    assert cache.pack(run) is first, "the one before is known, too"
    assert cache.pack(equal_run) == first
    assert cache.pack(()) == pack_entries(())


# ---- malformed input

DECODERS = {
    "peer": unpack_peer,
    "peer frame": unpack_peer_frame,
    "requests": unpack_requests,
    "replies": unpack_responses,
    "entries": unpack_entries,
    "statement": unpack_term_report,
    "condition": split_condition,
    "condition, with its length": lambda frame: split_condition(len(frame).to_bytes(2, "big") + frame),
}


def try_decode(decode, frame):
    """Return whether the frame decodes. Any exception other than WireError fails the test."""
    try:
        decode(frame)
    except WireError as error:
        assert "\n" not in str(error)
        return False
    return True


@pytest.mark.parametrize("decode", DECODERS.values(), ids=DECODERS)
@thorough
@given(frame=st.binary(max_size=60))
def test_random_bytes(decode, frame):
    try_decode(decode, frame)


@pytest.mark.parametrize("decode", DECODERS.values(), ids=DECODERS)
@pytest.mark.thorough
@thorough
@given(value=VALUES, first=st.none() | st.integers(0, len(PEER_MESSAGES)))
def test_random_values(decode, value, first):
    """Arbitrary valid msgpack, often after a valid tag or version."""
    fields = [first, *value] if first is not None and isinstance(value, list) else value
    try_decode(decode, msgpack.packb(fields))


@pytest.mark.thorough
@pytest.mark.parametrize("cls", PEER_MESSAGES, ids=lambda cls: cls.__name__)
@quick
@given(data=st.data())
def test_damaged_peer_messages(cls, data):
    check_damaged(data, unpack_peer, pack_peer(data.draw(of_class(cls)), EntriesCache()))


@pytest.mark.slow
@thorough
@given(data=st.data(), items=ITEMS)
def test_damaged_frames(data, items):
    check_damaged(data, unpack_requests, pack_requests(items))
    check_damaged(data, unpack_responses, pack_responses(5, items))
    check_damaged(
        data, unpack_peer_frame, pack_peer_frame(PeerFrame(1, "n1", 2, "a", "n2", 0, tuple(item[2] for item in items)))
    )


def check_damaged(data, decode, frame):
    """Truncated and extended frames are rejected. A frame with a changed byte decodes or raises WireError."""
    cut = data.draw(st.integers(0, len(frame) - 1))
    assert not try_decode(decode, frame[:cut])
    assert not try_decode(decode, frame + b"\0")
    place, value = data.draw(st.integers(0, len(frame) - 1)), data.draw(st.integers(0, 255))
    try_decode(decode, frame[:place] + bytes((value,)) + frame[place + 1 :])


@pytest.mark.parametrize("cls", PEER_MESSAGES, ids=lambda cls: cls.__name__)
def test_each_field_of_a_peer_message_is_checked(cls):
    tag = PEER_MESSAGES.index(cls)
    valid = [{int: 1, bool: True, str: "a"}.get(hint, b"\x90") for hint in get_type_hints(cls).values()]
    assert unpack_peer(msgpack.packb([tag, *valid]))
    for position, value in enumerate(valid):
        wrong_values = [b"\x90" if type(value) is str else "text", None, 1.5, [], 2 if type(value) is bool else True]
        for wrong in [*wrong_values, *([-1] if type(value) is int else [])]:
            fields = [*valid[:position], wrong, *valid[position + 1 :]]
            with pytest.raises(WireError, match=cls.__name__):
                unpack_peer(msgpack.packb([tag, *fields]))
    with pytest.raises(WireError, match=cls.__name__):
        unpack_peer(msgpack.packb([tag, *valid[:-1]]))


@pytest.mark.parametrize("entry", [(1, 2, 1), (1, 2, 1, "x"), (-1, 2, 1, b""), (1, -2, 1, b""), (True, 2, 1, b""), 7])
def test_entries_from_a_peer_are_checked(entry):
    tag = PEER_MESSAGES.index(AppendEntries)
    with pytest.raises(WireError, match="log entr"):
        unpack_peer(msgpack.packb([tag, 1, 0, 0, 0, msgpack.packb([entry])]))


@pytest.mark.parametrize("tag", [-1, len(PEER_MESSAGES), True, "1", None])
def test_unknown_peer_messages(tag):
    with pytest.raises(WireError, match="unknown message type"):
        unpack_peer(msgpack.packb([tag, 1]))


def test_version_errors_name_both_versions():
    with pytest.raises(WireError, match=f"version 9 .*speaks {CLIENT_VERSION}"):
        unpack_requests(msgpack.packb([9, "whatever that version says"]))
    with pytest.raises(WireError, match=f"version 9 .*speaks {CLIENT_VERSION}"):
        unpack_responses(msgpack.packb([9]))
    with pytest.raises(WireError, match=f"version 9 .*speaks {PEER_VERSION}"):
        unpack_peer_frame(msgpack.packb([9, 1, 2]))


def test_oversized_frames_are_rejected_before_decoding():
    frame = bytes(MAX_FRAME_BYTES + 1)
    for decode in (unpack_requests, unpack_responses, unpack_peer_frame):
        with pytest.raises(WireError, match=f"frame of {len(frame)} bytes"):
            decode(frame)


def test_too_many_requests_in_a_frame():
    most = [(number, 6, b"") for number in range(MAX_REQUESTS_PER_FRAME)]
    assert len(unpack_requests(pack_requests(most))) == MAX_REQUESTS_PER_FRAME
    with pytest.raises(WireError, match="1025 requests"):
        unpack_requests(pack_requests([*most, (1, 6, b"")]))


@pytest.mark.parametrize("item", [(1, 2), (1, 2, b"", 4), (-1, 2, b""), (1, "2", b""), (1, 2, "text"), (True, 2, b"")])
def test_items_of_client_frames_are_checked(item):
    with pytest.raises(WireError, match="invalid fields"):
        unpack_requests(msgpack.packb([CLIENT_VERSION, [item]]))
    with pytest.raises(WireError, match="invalid fields"):
        unpack_responses(msgpack.packb([CLIENT_VERSION, 1, [item]]))


def test_declared_sizes_are_not_trusted():
    """A few bytes that announce four billion elements are refused at once."""
    for head in (b"\xdd", b"\xdf", b"\xc6", b"\xdb"):
        for decode in DECODERS.values():
            assert not try_decode(decode, head + b"\xff\xff\xff\xff")
    assert not try_decode(unpack_peer, b"\x91" * 100_000)


def test_a_vote_is_not_taken_for_an_append():
    cache = EntriesCache()
    assert type(unpack_peer(pack_peer(RequestVote(1, 2, 3, True, False), cache))) is RequestVote
    assert type(unpack_peer(pack_peer(AppendResponse(1, True, 2, 3, 4), cache))) is AppendResponse


@pytest.mark.parametrize("decode", [unpack_requests, unpack_responses, unpack_peer_frame])
def test_a_version_error_stays_on_one_line(decode):
    assert not try_decode(decode, msgpack.packb(["\n"]))
