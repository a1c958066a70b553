"""A restored state machine behaves like the original, and invalid snapshot chunks are rejected."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sampling import examples
from tests.unit.statemachine.driver import Driver, chunks_of, restored
from tests.wording import facts
from zraft.errors import ZraftError
from zraft.protocol.codec import (
    MAX_BATCH_COMMANDS,
    MAX_CHUNK_BYTES,
    MAX_CHUNK_ROWS,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    Op,
    ResultCode,
    encode_chunk,
)
from zraft.statemachine import sessions
from zraft.statemachine.record import FIELDS_BYTES, make_record
from zraft.statemachine.sessions import MAX_CACHED_RESULTS, MAX_SESSIONS, SESSION_TIMEOUT_MS
from zraft.statemachine.snapshot_decoder import SnapshotError, StateDecoder
from zraft.statemachine.snapshot_encoder import END, HEAD, KEYS, SESSIONS

MAX_UINT64 = 2**64 - 1


def restored_driver(driver):
    """Return a driver whose machine was restored from a snapshot of `driver`."""
    successor = Driver()
    successor.machine = restored(chunks_of(driver.machine, 100))
    successor.time_ms = driver.time_ms
    return successor


@pytest.fixture
def driver():
    driver = Driver()
    first, second = driver.open(), driver.open()
    for number in range(1, 6):
        driver.set(first, number, b"key %d" % number, b"value")
        driver.set(second, number, b"key %d" % (number + 2), b"other", acknowledged=number - 1)
    driver.command(first, 6, 2, Op.DELETE, b"key 1")
    return driver


def test_exactly_once__retry_after_a_restore_returns_the_cached_result(driver):
    successor = restored_driver(driver)
    revision = successor.machine.revision
    assert successor.set(1, 3, b"key 3", b"value") == (0, 5)
    assert successor.command(1, 6, 2, Op.DELETE, b"key 1") == (0, True, 11)
    assert successor.set(1, 2, b"key 2", b"value") == (ResultCode.ALREADY_ANSWERED,)
    assert successor.machine.revision == revision
    assert successor.set(1, 7, b"new", b"value") == (0, 12)


def test_expiry_follows_the_log__restore_preserves_session_expiry(driver):
    driver.time_ms += SESSION_TIMEOUT_MS // 2
    driver.set(1, 7, b"k", b"v")
    successor = restored_driver(driver)
    for each in (driver, successor):
        each.time_ms += SESSION_TIMEOUT_MS // 2 - 1
        each.skip()
        assert each.machine.session_count == 2
        each.time_ms += 1
        each.skip()
        assert each.machine.session_count == 1
        assert each.set(2, 6, b"k", b"v") == (ResultCode.SESSION_UNKNOWN,)
        each.time_ms += SESSION_TIMEOUT_MS // 2
        each.skip()
        assert each.machine.session_count == 0
    assert successor.machine.state_hash == driver.machine.state_hash


def test_restore_preserves_session_eviction_order(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 4)
    driver = Driver()
    opened = [driver.open() for _ in range(4)]
    for session in (opened[2], opened[0], opened[3], opened[1]):
        driver.set(session, 1, b"k", b"v")
    successor = restored_driver(driver)
    for gone in (opened[2], opened[0], opened[3], opened[1]):
        driver.open()
        successor.open()
        assert successor.set(gone, 2, b"k", b"v") == (ResultCode.SESSION_UNKNOWN,)
        driver.set(gone, 2, b"k", b"v")
        assert successor.machine.state_hash == driver.machine.state_hash


@pytest.mark.slow
def test_maximum_numbers_of_sessions_and_results_are_restored():
    driver = Driver()
    first = driver.open()
    for number in range(1, MAX_CACHED_RESULTS + 1):
        driver.command(first, number, 0, Op.DELETE, b"absent")
    for _ in range(MAX_SESSIONS - 1):
        driver.open()
    machine = restored(chunks_of(driver.machine))
    assert (machine.session_count, machine.state_hash) == (MAX_SESSIONS, driver.machine.state_hash)


def test_the_largest_key_and_value_and_the_empty_ones_are_restored():
    driver = Driver()
    session = driver.open()
    for number, (key, value) in enumerate([(b"", b""), (b"k" * MAX_KEY_BYTES, b"v" * MAX_VALUE_BYTES)], start=1):
        driver.set(session, number, key, value)
    assert restored(chunks_of(driver.machine)).state_hash == driver.machine.state_hash


# ---- invalid chunks ------ ---------------------------------------------------------------------------------------


def test_missing_duplicated_or_reordered_chunk_is_rejected(driver):
    chunks = chunks_of(driver.machine, 100)
    assert len(chunks) > 8
    for at in range(len(chunks)):
        for wrong in (
            chunks[:at],
            chunks[:at] + chunks[at + 1 :],
            chunks[: at + 1] + chunks[at:],
            [*chunks, chunks[at]],
            chunks[:at] + chunks[at + 1 : at + 2] + chunks[at : at + 1] + chunks[at + 2 :],
        ):
            if wrong != chunks:
                with pytest.raises(SnapshotError):
                    restored(wrong)


def test_truncated_chunk_or_trailing_data_is_rejected(driver):
    for chunk in chunks_of(driver.machine):
        for cut in range(len(chunk)):
            with pytest.raises(SnapshotError):
                StateDecoder().feed(chunk[:cut])
        with pytest.raises(SnapshotError):
            StateDecoder().feed(chunk + b"\x00")


@pytest.mark.slow
@given(st.data())
@settings(max_examples=examples(200))
def test_a_changed_byte_is_rejected_or_changes_nothing(data):
    driver = Driver()
    session = driver.open()
    driver.set(session, 1, b"a", b"1")
    driver.set(session, 2, b"b", b"2")
    driver.open()
    chunks = chunks_of(driver.machine)
    at = data.draw(st.integers(0, len(chunks) - 1))
    changed = bytearray(chunks[at])
    changed[data.draw(st.integers(0, len(changed) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        machine = restored([*chunks[:at], bytes(changed), *chunks[at + 1 :]])
    except SnapshotError:
        return
    # The state hash does not cover last_applied, but the file header also records it.
    assert machine.state_hash == driver.machine.state_hash


def test_decoder_is_unusable_after_an_error(driver):
    head, *others = chunks_of(driver.machine)
    decoder = StateDecoder()
    decoder.feed(head)
    with pytest.raises(SnapshotError, match="chunk 2 of the snapshot is invalid"):
        decoder.feed(b"")
    for chunk in others:
        with pytest.raises(SnapshotError, match="earlier chunk"):
            decoder.feed(chunk)
    with pytest.raises(SnapshotError, match="earlier chunk"):
        decoder.finish()


numbers = st.integers(-1, 5) | st.integers(0, MAX_UINT64)
scalars = st.none() | st.booleans() | numbers | st.binary(max_size=3) | st.text(max_size=3)
columns = st.lists(scalars | st.floats() | st.lists(scalars, max_size=4), max_size=4)
shaped = st.tuples(st.integers(0, 5), st.lists(columns, max_size=7)).map(
    lambda kind: msgpack.packb([kind[0], *kind[1]])
)


@pytest.mark.thorough
@given(st.lists(st.binary(max_size=40) | shaped, max_size=3))
@settings(max_examples=examples(200))
def test_arbitrary_bytes_raise_a_one_line_snapshot_error(garbage):
    decoder = StateDecoder()
    decoder.feed(encode_chunk(*GOOD_HEAD))
    with pytest.raises(ZraftError) as caught:
        for chunk in garbage:
            decoder.feed(chunk)
        decoder.finish()
    assert type(caught.value) is SnapshotError
    assert "\n" not in str(caught.value)
    assert len(str(caught.value)) < 300


def test_oversized_array_headers_and_chunks_are_rejected():
    for bomb in (b"\xdd\xff\xff\xff\xff", b"\x92\x02\xdd\xff\xff\xff\xff", b"\x92\x02" + b"\xdc\xff\xff" * 100_000):
        with pytest.raises(SnapshotError, match="chunk 1 of the snapshot is invalid"):
            StateDecoder().feed(bomb)
    with pytest.raises(SnapshotError, match="the limit is"):
        StateDecoder().feed(b"\x00" * (MAX_CHUNK_BYTES + 1))


def test_nested_oversized_array_headers_use_little_memory():
    bomb = b"\x92\x02" + b"\xdd\x00\x00\x75\x30" * 500 + b"\x00" * 30_000  # 500 deep, each claiming 30,000 elements
    tracemalloc.start()
    try:
        with pytest.raises(SnapshotError):
            StateDecoder().feed(bomb)
        assert tracemalloc.get_traced_memory()[1] < 4 * 1024 * 1024
    finally:
        tracemalloc.stop()


GOOD_HEAD = HEAD, 3, 9, 9, 5, 2, 2, 5
GOOD_COLUMNS = ((b"a", b"b"), (b"1", b"2"), (1, 2), (1, 3), (1, 2))  # keys, values, revisions and versions


def keys_with(column, *values):
    """Return a valid KEYS chunk with one column (numbered from 1) replaced."""
    columns = (*GOOD_COLUMNS[: column - 1], values, *GOOD_COLUMNS[column:])
    return KEYS, columns[0], tuple(map(make_record, *columns))


GOOD_KEYS = keys_with(1, b"a", b"b")
RECORD = GOOD_KEYS[2][1]


def flipped(record, at):
    return record[:at] + bytes([record[at] ^ 1]) + record[at + 1 :]


def row(*fields):
    return (SESSIONS, (fields,))


INVALID = {
    "no head": (GOOD_KEYS,),
    "a future format": ((HEAD, 5, "whatever"),),
    "a format that is not a number": ((HEAD, "3", *GOOD_HEAD[2:]),),
    "a format that is true": ((HEAD, True, *GOOD_HEAD[2:]),),
    "a head too short": (GOOD_HEAD[:-1],),
    "a head too long": ((*GOOD_HEAD, 2),),
    "a negative number": ((HEAD, 3, 9, -1, 5, 2, 2, 5),),
    "a revision too high for the index": ((HEAD, 3, 9, 9, 9 * MAX_BATCH_COMMANDS + 1, 2, 2, 5),),
    "more keys than revisions": ((HEAD, 3, 9, 9, 5, 6, 2, 5),),
    "too many sessions": ((HEAD, 3, MAX_UINT64, 9, 5, 2, MAX_SESSIONS + 1, 5),),
    "a second head": (None, GOOD_HEAD),
    "an unknown kind": (None, (9,)),
    "a kind of zero": (None, (0,)),
    "no columns": (None, (KEYS,)),
    "one column": (None, GOOD_KEYS[:2]),
    "a column that is not an array": (None, (KEYS, (b"a", b"b"), 7)),
    "no rows": (None, (KEYS, (), ())),
    "columns of different lengths": (None, (KEYS, (b"a", b"b"), (RECORD,))),
    "keys that descend": (None, keys_with(1, b"b", b"a")),
    "a key twice": (None, keys_with(1, b"a", b"a")),
    "a key again in a later chunk": (None, (KEYS, (b"b",), (RECORD,)), GOOD_KEYS),
    "more keys than declared": (None, GOOD_KEYS, (KEYS, (b"c",), (make_record(b"c", b"", 1, 1, 1),))),
    "a key of text": (None, (KEYS, (b"a", "b"), GOOD_KEYS[2])),
    "a record of text": (None, (KEYS, (b"a", b"b"), (GOOD_KEYS[2][0], "b"))),
    "a record that is too short": (None, (KEYS, (b"b",), (RECORD[: FIELDS_BYTES - 1],))),
    "a key too long": (None, keys_with(1, b"a", b"b" * (MAX_KEY_BYTES + 1))),
    "a value too long": (None, keys_with(2, b"", b"b" * (MAX_VALUE_BYTES + 1))),
    "a revision of zero": (None, keys_with(3, 0, 2)),
    "a version of zero": (None, keys_with(5, 1, 0)),
    "modified before created": (None, keys_with(4, 1, 1)),
    "modified in the future": (None, keys_with(4, 1, 6)),
    "modified more often than there were revisions": (None, keys_with(5, 2, 2)),
    "a record of another key": (None, (KEYS, (b"c",), (RECORD,))),
    # The digest is valid, because the key and value are hashed as one concatenated string.
    "a record of a shorter key": (None, (KEYS, (b"b2",), (make_record(b"b", b"2x", 1, 1, 1)[:-2] + b"x",))),
    **{
        f"a record that is wrong at byte {at}": (None, (KEYS, (b"b",), (flipped(RECORD, at),)))
        for at in (0, 7, 8, 12, 20, 28, FIELDS_BYTES)
    },
    "keys after sessions": (None, row(1, 0, 2, 9), GOOD_KEYS),
    "an answer without a session": (None, row(1, b"")),
    "a row of three": (None, row(1, 0, 2)),
    "a row that is not an array": (None, (SESSIONS, (7,))),
    "no session rows": (None, (SESSIONS, ())),
    "session rows in two arrays": (None, (SESSIONS, ((1, 0, 2, 9),), ((2, 0, 3, 9),))),
    "session 0": (None, row(0, 0, 2, 9)),
    "a session from the future": (None, row(10, 0, 10, 9)),
    "sessions that descend": (None, (SESSIONS, ((2, 0, 3, 9), (1, 0, 4, 9)))),
    "a session twice": (None, row(1, 0, 2, 9), row(1, 0, 3, 9)),
    "more sessions than declared": (None, (SESSIONS, tuple((n, 0, n + 3, 9) for n in (1, 2, 3)))),
    "used before it was opened": (None, row(2, 0, 1, 9)),
    "used in the future": (None, row(2, 0, 10, 9)),
    "used after the log time": (None, row(2, 0, 3, 10)),
    "a session of texts": (None, row(1, "0", 2, 9)),
    "an answer that was acknowledged": (None, (SESSIONS, ((1, 4, 5, 9), (4, b"")))),
    "an answer twice": (None, (SESSIONS, ((1, 0, 5, 9), (4, b""), (4, b"")))),
    "answers that descend": (None, (SESSIONS, ((1, 0, 5, 9), (4, b""), (3, b"")))),
    "an answer of text": (None, (SESSIONS, ((1, 0, 5, 9), (4, "")))),
    "an end without a hash": (None, GOOD_KEYS, (SESSIONS, ((1, 0, 3, 9), (2, 0, 4, 9))), (END,)),
    "an end with a number": (None, GOOD_KEYS, (SESSIONS, ((1, 0, 3, 9), (2, 0, 4, 9))), (END, 7)),
    "keys missing": (None, (SESSIONS, ((1, 0, 3, 9), (2, 0, 4, 9))), (END, "0" * 16)),
    "sessions missing": (None, GOOD_KEYS, row(1, 0, 3, 9), (END, "0" * 16)),
    "something after the end": ((HEAD, 3, 0, 0, 0, 0, 0, 0), (END, "0" * 16), (END, "0" * 16)),
}


@pytest.mark.parametrize("name", INVALID)
def test_invalid_chunk_is_rejected_immediately(name):
    *good, wrong = INVALID[name]
    decoder = StateDecoder()
    for fields in good:
        decoder.feed(encode_chunk(*(fields or GOOD_HEAD)))
    with pytest.raises(SnapshotError):
        decoder.feed(encode_chunk(*wrong))


def test_baseline_chunks_pass_every_check_but_the_state_hash():
    decoder = StateDecoder()
    for fields in (GOOD_HEAD, GOOD_KEYS, (SESSIONS, ((1, 3, 5, 9), (4, b""), (2, 0, 4, 9)))):
        decoder.feed(encode_chunk(*fields))
    decoder.feed(encode_chunk(END, "0" * 16))
    with pytest.raises(SnapshotError, match="state hash mismatch"):
        decoder.finish()


@pytest.mark.parametrize("last_used", [((4, 9), (4, 9)), ((3, 9), (4, 8))], ids=["at one entry", "back in time"])
def test_impossible_session_use_order_is_rejected(last_used):
    decoder = StateDecoder()
    rows = tuple((number, 0, *used) for number, used in enumerate(last_used, start=1))
    for fields in ((HEAD, 3, 9, 9, 0, 0, 2, 0), (SESSIONS, rows), (END, "0" * 16)):
        decoder.feed(encode_chunk(*fields))
    with pytest.raises(SnapshotError, match="impossible"):
        decoder.finish()


def test_too_many_cached_results_are_rejected():
    decoder = StateDecoder()
    decoder.feed(encode_chunk(HEAD, 3, 9, 9, 0, 0, 1, 0))
    decoder.feed(encode_chunk(*row(1, 0, 2, 9)))
    for first in range(1, MAX_CACHED_RESULTS + 1, MAX_CHUNK_ROWS):
        decoder.feed(encode_chunk(SESSIONS, [(number, b"") for number in range(first, first + MAX_CHUNK_ROWS)]))
    with pytest.raises(SnapshotError, match="more than 8192 cached results"):
        decoder.feed(encode_chunk(SESSIONS, [(MAX_CACHED_RESULTS + 1, b"")]))


def test_error_names_the_unsupported_format():
    with pytest.raises(SnapshotError, match=facts("format ... 5 ... 3 ... 4")):
        StateDecoder().feed(encode_chunk(HEAD, 5))


def test_aborted_restore_is_freed_in_slices(driver):
    decoder = StateDecoder()
    chunks = chunks_of(driver.machine)
    for chunk in chunks[:-1]:
        decoder.feed(chunk)
    assert [decoder.discard_slice(3) for _ in range(4)] == [True, True, False, False]
    with pytest.raises(SnapshotError):
        decoder.feed(chunks[-1])
