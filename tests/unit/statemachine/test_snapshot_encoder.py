"""Encoding a point-in-time snapshot in chunks while entries are applied."""

import tracemalloc
from hashlib import blake2b

import pytest

from tests.unit.statemachine.driver import Driver, drain
from zraft.errors import ImpossibleState
from zraft.protocol.codec import (
    MAX_CHUNK_BYTES,
    MAX_CHUNK_ROWS,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    Op,
    decode_chunk,
    pack_batch,
)
from zraft.statemachine import sessions
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.record import make_record
from zraft.statemachine.sessions import MAX_CACHED_RESULTS, SESSION_TIMEOUT_MS
from zraft.statemachine.snapshot_encoder import END, HEAD, HISTORY, KEYS, SESSIONS
from zraft.statemachine.store import FrozenKeys


def kinds(chunks):
    return [decode_chunk(chunk)[0] for chunk in chunks]


def filled(keys, value=b"v"):
    driver = Driver()
    session = driver.open()
    for number in range(1, keys + 1):
        driver.set(session, number, b"key %05d" % number, value, acknowledged=number - 1)
    return driver


def expected_of(driver, max_bytes=64 * 1024):
    """Return the snapshot chunks of an idle machine that applied the same log."""
    return drain(driver.replayed().freeze(), max_bytes)


def test_empty_state_has_only_head_and_end_chunks():
    machine = StateMachine()
    head, end = drain(machine.freeze())
    assert decode_chunk(head) == (HEAD, 3, 0, 0, 0, 0, 0, 0)
    assert decode_chunk(end) == (END, machine.state_hash)


def test_chunk_layout_matches_the_documentation():
    driver = Driver()
    session = driver.open()
    driver.set(session, 1, b"b", b"one")
    driver.set(session, 2, b"a", b"two")
    driver.set(session, 3, b"b", b"three", acknowledged=1)
    head, keys, rows, history, end = [decode_chunk(chunk) for chunk in drain(driver.machine.freeze())]
    assert head == (HEAD, 3, 4, 1000, 3, 2, 1, 0)
    assert keys == (KEYS, (b"a", b"b"), (make_record(b"a", b"two", 2, 2, 1), make_record(b"b", b"three", 1, 3, 2)))
    assert rows == (SESSIONS, ((1, 1, 4, 1000), (2, b"\x92\x00\x02"), (3, b"\x92\x00\x03")))
    assert history == (
        HISTORY,
        (
            (1, (b"b",), (make_record(b"b", b"one", 1, 1, 1),), 397),
            (2, (b"a",), (make_record(b"a", b"two", 2, 2, 1),), 397),
            (3, (b"b",), (make_record(b"b", b"three", 1, 3, 2),), 399),
        ),
    )
    assert end == (END, driver.machine.state_hash)


def test_record_layout_matches_the_documentation():
    record = make_record(b"key", b"value", 1, 3, 2)
    fields = b"\3\0\0\0" + b"".join(number.to_bytes(8, "little") for number in (1, 3, 2))
    assert record == blake2b(fields + b"keyvalue", digest_size=8).digest() + fields + b"value"


def test_chunks_respect_row_and_byte_limits_but_are_never_empty():
    driver = filled(2 * MAX_CHUNK_ROWS + 1)
    rows = [len(decode_chunk(chunk)[1]) for chunk in drain(driver.machine.freeze())[1:-1]]
    assert rows[:4] == [MAX_CHUNK_ROWS, MAX_CHUNK_ROWS, 1, 2], "keys, and a session with an answer"
    assert sum(rows[4:]) == 2 * MAX_CHUNK_ROWS + 1 and len(rows) < 10, "the changes"
    single = [len(decode_chunk(chunk)[1]) for chunk in drain(driver.machine.freeze(), 1)[1:-2]]
    assert single == [1] * (2 * (2 * MAX_CHUNK_ROWS + 1) + 1), "keys one by one, the session, and changes"


@pytest.mark.slow
def test_chunks_never_exceed_max_chunk_bytes():
    driver = Driver()
    session = driver.open()
    for number in range(1, 10):
        driver.set(session, number, b"%d" % number * MAX_KEY_BYTES, b"v" * MAX_VALUE_BYTES)
    for max_bytes in (1, 64 * 1024, 1 << 40):
        chunks = drain(driver.machine.freeze(), max_bytes)
        assert max(map(len, chunks)) <= MAX_CHUNK_BYTES
        assert sum(len(decode_chunk(chunk)[1]) for chunk in chunks if decode_chunk(chunk)[0] == KEYS) == 9


@pytest.mark.slow
def test_cached_results_of_one_session_may_span_chunks():
    driver = Driver()
    first, second = driver.open(), driver.open()
    for number in range(MAX_CACHED_RESULTS, 0, -1):
        driver.command(second, number, 0, Op.DELETE, b"absent")
    driver.command(first, 1, 0, Op.DELETE, b"absent")
    chunks = [decode_chunk(chunk)[1] for chunk in drain(driver.machine.freeze(), 1 << 20)[1:-1]]
    assert {len(chunk) for chunk in chunks[:-1]} == {MAX_CHUNK_ROWS}
    rows = [row for chunk in chunks for row in chunk]
    assert [row[0] for row in rows] == [first, 1, second, *range(1, MAX_CACHED_RESULTS + 1)]


@pytest.mark.thorough
@pytest.mark.parametrize("first_bytes", [1, 64 * 1024])
def test_keys_created_during_a_snapshot_are_skipped_in_few_scans(monkeypatch, first_bytes):
    """Scanning blocks the node, so it must stay fast after a tiny chunk or when the current one is nearly full."""
    driver = filled(600)
    frozen = driver.machine.freeze()
    for _ in range(2):
        frozen.next_chunk(first_bytes)
    for number in range(601, 20_601):
        driver.set(1, number, b"key 00511 %05d" % number, b"new", acknowledged=number - 1)
    scans = []
    scan_ahead = FrozenKeys._scan_ahead

    def counted(self, keys, records, count):
        scans.append(count)
        scan_ahead(self, keys, records, count)

    monkeypatch.setattr(FrozenKeys, "_scan_ahead", counted)
    while frozen.next_chunk() is not None:
        pass
    assert len(scans) < 20_000 / MAX_CHUNK_ROWS + 20, len(scans)


@pytest.mark.slow
def test_snapshot_excludes_concurrent_session_changes(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 3)

    def use(driver, session):
        driver.set(session, 9, b"k", b"v", acknowledged=1)
        driver.set(session, 10, b"k", b"v", acknowledged=9)

    def close(driver, session):
        driver.command(session, 9, 0, Op.CLOSE_SESSION)

    def use_and_close(driver, session):
        use(driver, session)
        driver.command(session, 11, 0, Op.CLOSE_SESSION)

    def evict(driver, session):
        for _ in range(session):
            driver.open()

    def expire(driver, session):
        driver.time_ms += SESSION_TIMEOUT_MS
        driver.skip()

    for change in (use, close, use_and_close, evict, expire):
        for when in range(13):
            for which in (1, 2, 3):
                driver = Driver()
                for session in (driver.open(), driver.open(), driver.open()):
                    for number in (1, 2):
                        driver.command(session, number, 0, Op.DELETE, b"absent")
                expected = expected_of(driver, 1)
                frozen = driver.machine.freeze()
                chunks = [frozen.next_chunk(1) for _ in range(min(when, len(expected)))]
                change(driver, which)
                assert chunks + drain(frozen, 1) == expected, (change.__name__, when, which)
                assert driver.machine.state_hash == driver.replayed().state_hash


def test_only_one_snapshot_can_be_in_progress():
    driver = filled(3)
    frozen = driver.machine.freeze()
    with pytest.raises(ImpossibleState, match="frozen twice"):
        driver.machine.freeze()
    drain(frozen)
    assert frozen.is_done
    assert frozen.next_chunk() is None
    second = driver.machine.freeze()
    frozen.release()
    driver.set(1, 4, b"key 00003", b"late")
    assert len(drain(second)) == 5, "releasing a finished encoder does not affect the next"


def test_released_encoder_is_unusable_and_does_not_affect_the_next():
    driver = filled(3)
    frozen = driver.machine.freeze()
    frozen.next_chunk()
    frozen.release()
    frozen.release()
    with pytest.raises(ImpossibleState, match="released"):
        frozen.next_chunk()
    driver.set(1, 4, b"key 00003", b"late")
    assert drain(driver.machine.freeze()) == expected_of(driver)


def test_a_machine_is_discarded_in_slices():
    driver = filled(1_000)
    other = driver.open()
    driver.command(other, 1, 0, Op.DELETE, b"absent")
    machine = driver.machine
    frozen = machine.freeze()
    left = []
    while machine.discard_slice(300):
        left.append((machine.key_count, machine.session_count))
    assert left == [(700, 2), (400, 2), (100, 2), (0, 2), (0, 2), (0, 2)], "keys, then changes, then sessions"
    assert (machine.key_count, machine.session_count) == (0, 0)
    assert machine.discard_slice(300) is False
    assert frozen.is_done


def test_discarding_counts_cached_results():
    driver = Driver()
    for session in (driver.open(), driver.open(), driver.open()):
        for number in range(1, 100):
            driver.command(session, number, 0, Op.DELETE, b"absent")
    assert driver.machine.discard_slice(50)
    assert driver.machine.session_count == 2
    assert driver.machine.discard_slice(101) is False
    assert driver.machine.session_count == 0


@pytest.mark.slow
def test_large_values_are_not_copied_to_measure_them(user):
    value = bytes(MAX_VALUE_BYTES)
    for number in range(24):
        user.do(Op.SET, b"%02d" % number, value)
    deletions = [(Op.DELETE, b"%02d" % number) for number in range(24)]
    tracemalloc.start()
    try:
        frozen = user.machine.freeze()
        assert decode_chunk(frozen.next_chunk())[0] == HEAD
        assert decode_chunk(frozen.next_chunk())[0] == KEYS
        assert tracemalloc.get_traced_memory()[1] < 12 * MAX_VALUE_BYTES, "one chunk with one value"
        frozen.release()
        tracemalloc.reset_peak()
        user.raw(pack_batch(user.session, user.number + 1, user.number, deletions))
        assert tracemalloc.get_traced_memory()[1] < 12 * MAX_VALUE_BYTES, "deleted by one entry"
    finally:
        tracemalloc.stop()
    assert user.machine.key_count == 0
