"""From the pieces of a snapshot to a machine that goes on like the one they came from; and pieces that are wrong."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.statemachine.statemachine_driver import Driver, pieces_of, restored
from zraft.errors import ZraftError
from zraft.statemachine import sessions
from zraft.statemachine.codec import (
    MAX_BATCH_COMMANDS,
    MAX_CHUNK_BYTES,
    MAX_CHUNK_ROWS,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    Op,
    ResultCode,
    encode_chunk,
)
from zraft.statemachine.record import FIELDS_BYTES, make_record
from zraft.statemachine.sessions import MAX_SESSIONS, MAX_UNANSWERED, SESSION_TIMEOUT_MS
from zraft.statemachine.snapshot_decoder import Restoring, SnapshotError
from zraft.statemachine.snapshot_encoder import END, HEAD, KEYS, SESSIONS

MOST = 2**64 - 1


def goes_on_from(driver):
    """A driver whose machine was restored from the pieces of `driver`'s."""
    successor = Driver()
    successor.machine = restored(pieces_of(driver.machine, 100))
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


def test_exactly_once__a_retry_after_a_restore_gets_the_first_answer(driver):
    successor = goes_on_from(driver)
    revision = successor.machine.revision
    assert successor.set(1, 3, b"key 3", b"value") == (0, 5)
    assert successor.command(1, 6, 2, Op.DELETE, b"key 1") == (0, True, 11)
    assert successor.set(1, 2, b"key 2", b"value") == (ResultCode.ALREADY_ANSWERED,)
    assert successor.machine.revision == revision
    assert successor.set(1, 7, b"new", b"value") == (0, 12)


def test_expiry_follows_the_log__sessions_expire_after_a_restore_when_they_would_have(driver):
    driver.time_ms += SESSION_TIMEOUT_MS // 2
    driver.set(1, 7, b"k", b"v")
    successor = goes_on_from(driver)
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


def test_the_least_recently_used_session_goes_first_after_a_restore(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 4)
    driver = Driver()
    opened = [driver.open() for _ in range(4)]
    for session in (opened[2], opened[0], opened[3], opened[1]):
        driver.set(session, 1, b"k", b"v")
    successor = goes_on_from(driver)
    for gone in (opened[2], opened[0], opened[3], opened[1]):
        driver.open()
        successor.open()
        assert successor.set(gone, 2, b"k", b"v") == (ResultCode.SESSION_UNKNOWN,)
        driver.set(gone, 2, b"k", b"v")
        assert successor.machine.state_hash == driver.machine.state_hash


def test_as_many_sessions_and_answers_as_may_be_are_restored():
    driver = Driver()
    first = driver.open()
    for number in range(1, MAX_UNANSWERED + 1):
        driver.command(first, number, 0, Op.DELETE, b"absent")
    for _ in range(MAX_SESSIONS - 1):
        driver.open()
    machine = restored(pieces_of(driver.machine))
    assert (machine.session_count, machine.state_hash) == (MAX_SESSIONS, driver.machine.state_hash)


def test_the_largest_key_and_value_and_the_empty_ones_are_restored():
    driver = Driver()
    session = driver.open()
    for number, (key, value) in enumerate([(b"", b""), (b"k" * MAX_KEY_BYTES, b"v" * MAX_VALUE_BYTES)], start=1):
        driver.set(session, number, key, value)
    assert restored(pieces_of(driver.machine)).state_hash == driver.machine.state_hash


# ---- pieces that are wrong ---------------------------------------------------------------------------------------


def test_a_piece_missing_doubled_or_out_of_order_is_refused(driver):
    pieces = pieces_of(driver.machine, 100)
    assert len(pieces) > 8
    for at in range(len(pieces)):
        for wrong in (
            pieces[:at],
            pieces[:at] + pieces[at + 1 :],
            pieces[: at + 1] + pieces[at:],
            [*pieces, pieces[at]],
            pieces[:at] + pieces[at + 1 : at + 2] + pieces[at : at + 1] + pieces[at + 2 :],
        ):
            if wrong != pieces:
                with pytest.raises(SnapshotError):
                    restored(wrong)


def test_a_piece_cut_short_or_with_more_behind_it_is_refused(driver):
    for piece in pieces_of(driver.machine):
        for cut in range(len(piece)):
            with pytest.raises(SnapshotError):
                Restoring().feed(piece[:cut])
        with pytest.raises(SnapshotError):
            Restoring().feed(piece + b"\x00")


@given(st.data())
@settings(max_examples=200)
def test_a_changed_byte_is_refused_or_changes_nothing(data):
    driver = Driver()
    session = driver.open()
    driver.set(session, 1, b"a", b"1")
    driver.set(session, 2, b"b", b"2")
    driver.open()
    pieces = pieces_of(driver.machine)
    at = data.draw(st.integers(0, len(pieces) - 1))
    changed = bytearray(pieces[at])
    changed[data.draw(st.integers(0, len(changed) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        machine = restored([*pieces[:at], bytes(changed), *pieces[at + 1 :]])
    except SnapshotError:
        return
    # What the state hash does not cover is last_applied, which the head of the file says as well.
    assert machine.state_hash == driver.machine.state_hash


def test_after_an_error_nothing_comes_of_it_any_more(driver):
    head, *others = pieces_of(driver.machine)
    restoring = Restoring()
    restoring.feed(head)
    with pytest.raises(SnapshotError, match="piece 2 of the snapshot is wrong"):
        restoring.feed(b"")
    for piece in others:
        with pytest.raises(SnapshotError, match="earlier piece"):
            restoring.feed(piece)
    with pytest.raises(SnapshotError, match="earlier piece"):
        restoring.finish()


numbers = st.integers(-1, 5) | st.integers(0, MOST)
scalars = st.none() | st.booleans() | numbers | st.binary(max_size=3) | st.text(max_size=3)
columns = st.lists(scalars | st.floats() | st.lists(scalars, max_size=4), max_size=4)
shaped = st.tuples(st.integers(0, 5), st.lists(columns, max_size=7)).map(
    lambda kind: msgpack.packb([kind[0], *kind[1]])
)


@given(st.lists(st.binary(max_size=40) | shaped, max_size=3))
@settings(max_examples=200)
def test_any_bytes_are_refused_in_words(garbage):
    restoring = Restoring()
    restoring.feed(encode_chunk(*GOOD_HEAD))
    with pytest.raises(ZraftError) as caught:
        for piece in garbage:
            restoring.feed(piece)
        restoring.finish()
    assert type(caught.value) is SnapshotError
    assert "\n" not in str(caught.value)
    assert len(str(caught.value)) < 300


def test_array_headers_that_promise_more_than_there_is_allocate_nothing():
    for bomb in (b"\xdd\xff\xff\xff\xff", b"\x92\x02\xdd\xff\xff\xff\xff", b"\x92\x02" + b"\xdc\xff\xff" * 100_000):
        with pytest.raises(SnapshotError, match="piece 1 of the snapshot is wrong"):
            Restoring().feed(bomb)
    with pytest.raises(SnapshotError, match="the limit is"):
        Restoring().feed(b"\x00" * (MAX_CHUNK_BYTES + 1))


def test_arrays_within_arrays_that_promise_much_take_little_memory():
    bomb = b"\x92\x02" + b"\xdd\x00\x00\x75\x30" * 500 + b"\x00" * 30_000  # 500 deep, each to have 30,000 elements
    tracemalloc.start()
    try:
        with pytest.raises(SnapshotError):
            Restoring().feed(bomb)
        assert tracemalloc.get_traced_memory()[1] < 4 * 1024 * 1024
    finally:
        tracemalloc.stop()


GOOD_HEAD = HEAD, 3, 9, 9, 5, 2, 2, 5
GOOD_COLUMNS = ((b"a", b"b"), (b"1", b"2"), (1, 2), (1, 3), (1, 2))  # keys, values, revisions and versions


def keys_with(column, *values):
    """A good piece, but for one column (they count from 1 on)."""
    columns = (*GOOD_COLUMNS[: column - 1], values, *GOOD_COLUMNS[column:])
    return KEYS, columns[0], tuple(map(make_record, *columns))


GOOD_KEYS = keys_with(1, b"a", b"b")
RECORD = GOOD_KEYS[2][1]


def flipped(record, at):
    return record[:at] + bytes([record[at] ^ 1]) + record[at + 1 :]


def row(*fields):
    return (SESSIONS, (fields,))


WRONG = {
    "no head": (GOOD_KEYS,),
    "a format of tomorrow": ((HEAD, 5, "whatever"),),
    "a format that is no number": ((HEAD, "3", *GOOD_HEAD[2:]),),
    "a format that is true": ((HEAD, True, *GOOD_HEAD[2:]),),
    "a head too short": (GOOD_HEAD[:-1],),
    "a head too long": ((*GOOD_HEAD, 2),),
    "a negative number": ((HEAD, 3, 9, -1, 5, 2, 2, 5),),
    "a revision above what so many entries can make": ((HEAD, 3, 9, 9, 9 * MAX_BATCH_COMMANDS + 1, 2, 2, 5),),
    "more keys than revisions": ((HEAD, 3, 9, 9, 5, 6, 2, 5),),
    "more sessions than may be": ((HEAD, 3, MOST, 9, 5, 2, MAX_SESSIONS + 1, 5),),
    "a second head": (None, GOOD_HEAD),
    "an unknown kind": (None, (9,)),
    "a kind of zero": (None, (0,)),
    "no columns": (None, (KEYS,)),
    "one column": (None, GOOD_KEYS[:2]),
    "a column that is none": (None, (KEYS, (b"a", b"b"), 7)),
    "no rows": (None, (KEYS, (), ())),
    "columns of different lengths": (None, (KEYS, (b"a", b"b"), (RECORD,))),
    "keys that descend": (None, keys_with(1, b"b", b"a")),
    "a key twice": (None, keys_with(1, b"a", b"a")),
    "a key again in a later piece": (None, (KEYS, (b"b",), (RECORD,)), GOOD_KEYS),
    "more keys than said": (None, GOOD_KEYS, (KEYS, (b"c",), (make_record(b"c", b"", 1, 1, 1),))),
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
    # Its digest is right: key and value are digested one behind the other.
    "a record of a shorter key": (None, (KEYS, (b"b2",), (make_record(b"b", b"2x", 1, 1, 1)[:-2] + b"x",))),
    **{
        f"a record that is wrong at byte {at}": (None, (KEYS, (b"b",), (flipped(RECORD, at),)))
        for at in (0, 7, 8, 12, 20, 28, FIELDS_BYTES)
    },
    "keys after sessions": (None, row(1, 0, 2, 9), GOOD_KEYS),
    "an answer without a session": (None, row(1, b"")),
    "a row of three": (None, row(1, 0, 2)),
    "a row that is none": (None, (SESSIONS, (7,))),
    "no session rows": (None, (SESSIONS, ())),
    "session rows in two arrays": (None, (SESSIONS, ((1, 0, 2, 9),), ((2, 0, 3, 9),))),
    "session 0": (None, row(0, 0, 2, 9)),
    "a session from the future": (None, row(10, 0, 10, 9)),
    "sessions that descend": (None, (SESSIONS, ((2, 0, 3, 9), (1, 0, 4, 9)))),
    "a session twice": (None, row(1, 0, 2, 9), row(1, 0, 3, 9)),
    "more sessions than said": (None, (SESSIONS, tuple((n, 0, n + 3, 9) for n in (1, 2, 3)))),
    "used before it was opened": (None, row(2, 0, 1, 9)),
    "used in the future": (None, row(2, 0, 10, 9)),
    "used at a later time than there was": (None, row(2, 0, 3, 10)),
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


@pytest.mark.parametrize("name", WRONG)
def test_what_no_machine_can_have_made_is_refused_at_once(name):
    *good, wrong = WRONG[name]
    restoring = Restoring()
    for fields in good:
        restoring.feed(encode_chunk(*(fields or GOOD_HEAD)))
    with pytest.raises(SnapshotError):
        restoring.feed(encode_chunk(*wrong))


def test_the_good_pieces_beside_the_wrong_ones_are_good():
    restoring = Restoring()
    for fields in (GOOD_HEAD, GOOD_KEYS, (SESSIONS, ((1, 3, 5, 9), (4, b""), (2, 0, 4, 9)))):
        restoring.feed(encode_chunk(*fields))
    restoring.feed(encode_chunk(END, "0" * 16))
    with pytest.raises(SnapshotError, match="does not hold the state that it was made of"):
        restoring.finish()


@pytest.mark.parametrize("last_used", [((4, 9), (4, 9)), ((3, 9), (4, 8))], ids=["at one entry", "back in time"])
def test_sessions_that_were_used_in_no_possible_order_are_refused(last_used):
    restoring = Restoring()
    rows = tuple((number, 0, *used) for number, used in enumerate(last_used, start=1))
    for fields in ((HEAD, 3, 9, 9, 0, 0, 2, 0), (SESSIONS, rows), (END, "0" * 16)):
        restoring.feed(encode_chunk(*fields))
    with pytest.raises(SnapshotError, match="impossible"):
        restoring.finish()


def test_more_answers_than_a_session_may_have_are_refused():
    restoring = Restoring()
    restoring.feed(encode_chunk(HEAD, 3, 9, 9, 0, 0, 1, 0))
    restoring.feed(encode_chunk(*row(1, 0, 2, 9)))
    for first in range(1, MAX_UNANSWERED + 1, MAX_CHUNK_ROWS):
        restoring.feed(encode_chunk(SESSIONS, [(number, b"") for number in range(first, first + MAX_CHUNK_ROWS)]))
    with pytest.raises(SnapshotError, match="more than 8192 answers"):
        restoring.feed(encode_chunk(SESSIONS, [(MAX_UNANSWERED + 1, b"")]))


def test_an_unknown_format_is_named():
    with pytest.raises(SnapshotError, match="its format is 5; this version of zraft reads formats 3 and 4 alone"):
        Restoring().feed(encode_chunk(HEAD, 5))


def test_a_restore_that_is_given_up_is_freed_in_slices(driver):
    restoring = Restoring()
    pieces = pieces_of(driver.machine)
    for piece in pieces[:-1]:
        restoring.feed(piece)
    assert [restoring.discard_slice(3) for _ in range(4)] == [True, True, False, False]
    with pytest.raises(SnapshotError):
        restoring.feed(pieces[-1])
