"""The history of changes: retention, watch results, and the part that snapshots include."""

import random

import pytest

from tests.sampling import sampled
from tests.unit.statemachine import claim_driver
from tests.unit.statemachine.driver import Driver, User, chunks_of, restored
from tests.wording import facts
from zraft.protocol.codec import Op, Query, ResultCode, decode_chunk, decode_result, encode_chunk, encode_query
from zraft.protocol.txn_schema import Put
from zraft.statemachine import history
from zraft.statemachine.history import ChangeBatch
from zraft.statemachine.snapshot_decoder import SnapshotError, StateDecoder
from zraft.statemachine.snapshot_encoder import END, HEAD, HISTORY


def all_changes(machine, since=0, start=b"", end=None):
    """Return all changes after `since`, following pagination."""
    changes = []
    while since < machine.revision:
        batch = machine.changes_since(since, start, end)
        assert isinstance(batch, ChangeBatch), batch
        assert batch.revision > since
        changes += batch.changes
        since = batch.revision
    return changes


def test_changes_are_returned_in_order_with_values_and_revisions(driver):
    session = driver.open()
    driver.set(session, 1, b"a", b"one")
    driver.set(session, 2, b"b", b"two")
    driver.command(session, 3, 0, Op.CAS, b"a", b"one", b"three")
    driver.command(session, 4, 0, Op.CAS, b"a", b"one", b"not so")
    driver.command(session, 5, 0, Op.DELETE, b"b")
    driver.command(session, 6, 0, Op.DELETE, b"b")
    driver.set(session, 7, b"b", b"again")
    changes = [
        (b"a", b"one", 1, 1, 1),
        (b"b", b"two", 2, 2, 1),
        (b"a", b"three", 3, 1, 2),
        (b"b", None, 4, 0, 0),
        (b"b", b"again", 5, 5, 1),
    ]
    assert driver.machine.changes_since(0, b"", None) == (changes, 5)
    assert driver.machine.changes_since(2, b"", None) == (changes[2:], 5)
    assert driver.machine.changes_since(0, b"b", b"b\0") == ([change for change in changes if change[0] == b"b"], 5)
    assert driver.machine.changes_since(3, b"a", b"b") == ([], 5)
    assert driver.machine.changes_since(5, b"", None) == ([], 5)
    assert driver.machine.changes_since(9, b"", None) == ([], 9), "a future revision has no changes yet"


def test_watch_query_returns_the_changes(driver):
    driver.set(driver.open(), 1, b"a", b"one")
    answer = decode_result(driver.machine.query(encode_query(3, 0, b"", None)))
    assert answer == (ResultCode.OK, ((b"a", b"one", 1, 1, 1),), 1)


def test_watch_responses_are_limited_in_bytes_and_scanned_changes(driver, monkeypatch):
    session = driver.open()
    for number in range(1, 101):
        driver.set(session, number, b"key %d" % number, b"x" * 100)
    whole = driver.machine.changes_since(0, b"", None)
    assert isinstance(whole, ChangeBatch) and len(whole.changes) == 100
    monkeypatch.setattr(history, "MAX_WATCH_BYTES", 1000)
    some = driver.machine.changes_since(0, b"", None)
    assert isinstance(some, ChangeBatch) and (len(some.changes), some.revision) == (9, 9)
    assert all_changes(driver.machine) == whole.changes
    monkeypatch.setattr(history, "MAX_WATCH_BYTES", 1)
    assert all_changes(driver.machine) == whole.changes, "each response has at least one change"
    monkeypatch.setattr(history, "MAX_SCANNED_CHANGES", 10)
    assert driver.machine.changes_since(0, b"key 99", None) == ([], 10), "a selective watch must not block others"
    assert len(all_changes(driver.machine, 0, b"key 99")) == 1


def test_watch_from_revision_0_receives_every_change(monkeypatch):
    """At feature level 2 the first revision is empty, but still counts toward the scan limit."""
    monkeypatch.setattr(history, "MAX_SCANNED_CHANGES", 10)
    driver = Driver(level=2)
    session = driver.open()
    for number in range(1, 31):
        driver.set(session, number, b"key %d" % number, b"")
    assert [change[2] for change in all_changes(driver.machine)] == list(range(2, 32))


def test_evicted_revisions_are_reported_as_compacted(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 6000)
    monkeypatch.setattr(history, "SLACK_BYTES", 0)
    driver = Driver()
    session = driver.open()
    for number in range(1, 101):
        driver.set(session, number, b"key", b"%d" % number)
    begin = driver.machine.history.begin
    assert 80 < begin < 95
    assert driver.machine.changes_since(begin - 1, b"", None) is None
    assert decode_result(driver.machine.query(encode_query(3, 0, b"", None))) == (ResultCode.FORGOTTEN, begin)
    assert [change[2] for change in all_changes(driver.machine, begin)] == list(range(begin + 1, 101))


def test_snapshot_includes_the_newest_changes_regardless_of_older_history(monkeypatch):
    monkeypatch.setattr(history, "SAVED_WEIGHT", 2000)
    driver = Driver()
    session = driver.open()
    for number in range(1, 101):
        driver.set(session, number, b"key", b"%d" % number)
    other = Driver()
    other.machine = restored(chunks_of(driver.machine))
    begin = other.machine.history.begin
    assert driver.machine.history.begin == 0 and 80 < begin < 95
    assert all_changes(other.machine, begin) == all_changes(driver.machine, begin)
    assert chunks_of(other.machine) == chunks_of(driver.machine)
    for number in range(101, 105):
        for each in (driver, other):
            each.set(session, number, b"key", b"%d" % number)
    assert other.machine.history.begin == begin
    assert chunks_of(other.machine) == chunks_of(driver.machine)


def test_large_changes_do_not_push_the_others_out_of_a_snapshot(driver):
    """A watcher that receives regular progress updates can resume from a snapshot, even after large values."""
    session = driver.open()
    large = bytes(1024 * 1024)
    number = 1
    for _ in range(3):
        driver.set(session, number, b"small", b"x" * 100)
        driver.set(session, number + 1, b"large", large)
        driver.command(session, number + 2, 0, Op.CAS, b"large", large, large)
        number += 3
    copy = restored(chunks_of(driver.machine))
    assert copy.history.begin == 0 and all_changes(copy) == all_changes(driver.machine)


def test_oldest_changes_are_evicted_and_the_rest_stay_watchable(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 20_000)
    monkeypatch.setattr(history, "SLACK_BYTES", 1_000)
    driver = Driver()
    session = driver.open()
    retained = set()
    for number in range(1, 400):
        driver.set(session, number, b"key %d" % (number % 7), b"x" * (number % 90))
        begin = driver.machine.history.begin
        assert len(driver.machine.history) == number - begin
        assert [change[2] for change in all_changes(driver.machine, begin)] == list(range(begin + 1, number + 1))
        retained.add(number - begin)
    assert 40 < max(retained) < 60
    driver.set(session, 400, b"large", bytes(30_000))
    assert (len(driver.machine.history), driver.machine.history.begin) == (1, 399), "the newest always stays"
    assert driver.machine.changes_since(400, b"", None) == ([], 400)
    driver.set(session, 401, b"small", b"")
    assert len(all_changes(driver.machine, 400)) == 1


def test_inconsistent_history_in_a_snapshot_is_rejected(driver):
    session = driver.open()
    driver.set(session, 1, b"a", b"one")
    driver.command(session, 2, 0, Op.DELETE, b"a")
    driver.set(session, 3, b"b", b"two")
    chunks = [decode_chunk(chunk) for chunk in chunks_of(driver.machine)]
    runs = next(fields for kind, fields, *_ in chunks if kind == HISTORY)

    def feed(changed):
        decoder = StateDecoder()
        for kind, *fields in chunks:
            decoder.feed(encode_chunk(kind, *([changed] if kind == HISTORY else fields)))
        decoder.finish()

    feed(runs)
    first, second, third = runs
    for wrong in (
        (), 7, runs[1:], runs[:2], (first, third), (first, first, second, third), (first, third, second),
        (first, (2, (), (), 1), third), (first, (2, (b"a",), (), 1), third), (first, (2, (b"a",), (b"x",), 1), third),
        ((1, (b"z",), first[2], 9), second, third), ((1, first[1], third[2], 9), second, third), ("x", second, third),
        ((1, first[1], first[2]), second, third), ((True, *first[1:]), second, third),
        ((1, ("a",), first[2], 9), second, third), ((*first[:3], -1), second, third),
    ):  # fmt: skip
        with pytest.raises(SnapshotError):
            feed(wrong)


def test_snapshot_missing_its_declared_history_is_rejected(driver):
    driver.set(driver.open(), 1, b"a", b"one")
    decoder = StateDecoder()
    with pytest.raises(SnapshotError, match=facts("history ... ends ... 1")):
        for chunk in chunks_of(driver.machine):
            if decode_chunk(chunk)[0] != HISTORY:
                decoder.feed(chunk)
    with pytest.raises(SnapshotError, match="history start must be an integer from 0 to 1"):
        StateDecoder().feed(encode_chunk(HEAD, 3, 9, 9, 1, 1, 1, 2))
    assert decode_chunk(chunks_of(driver.machine)[-1])[0] == END


def test_previous_values_count_toward_the_response_size(monkeypatch):
    monkeypatch.setattr(history, "MAX_WATCH_BYTES", 4_000)
    user = User()
    for number in range(10):
        user.do(Op.SET, b"%d" % number, bytes(1_000))
    begin = user.machine.revision
    for number in range(10):
        user.do(Op.DELETE, b"%d" % number)
    assert len(user.query(Query.CHANGES, begin, b"", None)[1]) == 10
    assert len(user.query(Query.CHANGES, begin, b"", None, True)[1]) == 3
    assert len(user.query(Query.CHANGES, begin, b"", None, True, True)[1]) == 10, "without values"


@pytest.mark.parametrize("seed", sampled(range(3), every=3))
def test_skipping_blocks_of_other_keys_misses_no_change(monkeypatch, seed):
    monkeypatch.setattr(history, "MAX_SCANNED_CHANGES", 150)
    rng, user = random.Random(seed), User(level=3)
    for _ in range(400):
        keys = sorted({b"%03d" % rng.randrange(300) for _ in range(rng.choice([1] * 20 + [5, 100]))})
        user.transact([], [Put(key, b"") for key in keys])
    changes = all_changes(user.machine)
    assert len(changes) > 400
    for _ in range(100):
        since, start = rng.randrange(user.machine.revision), b"%03d" % rng.randrange(300)
        end = rng.choice([start + b"\0", start[:2] + b"9"])
        expected = [change for change in changes if start <= change[0] < end and change[2] > since]
        assert all_changes(user.machine, since, start, end) == expected


def test_watches_of_different_keys_do_not_each_scan_all_changes(driver):
    session, machine = driver.open(), driver.machine
    for number in range(1, 2_001):
        driver.set(session, number, b"%04d/key" % (number * 7 % 2_000), b"")
    for number in range(100):
        assert len(machine.changes_since(0, b"%04d/" % number, b"%04d0" % number).changes) == 1
    assert machine.history.scanned < 100 * 2_000 // 8
    machine.history.forget(2_000)
    machine.history._drop(len(machine.history._runs))
    assert not machine.history._blocks._keys, "evicted keys are freed"


def saved_record_bytes(machine, max_bytes=None):
    return sum(history.bytes_of(run.records) for run in machine.history.saved(max_bytes))


@pytest.mark.slow
@pytest.mark.parametrize("per_entry", [1, 3])
def test_claims_count_toward_the_history_of_a_snapshot(per_entry):
    item_bytes = 203_117
    user = claim_driver.with_items()
    for number in range(33):
        user.do(Op.SET, b"q/items/%d" % number, bytes(item_bytes))
    added_bytes = user.machine.history.added_bytes
    for _ in range(33 // per_entry):
        claim_driver.batch(user, *[claim_driver.command(claim_driver.CLAIM)] * per_entry)
    assert user.machine.history.added_bytes - added_bytes > 33 * item_bytes, "idle watches must keep up with this"
    for machine in (user.machine, restored(chunks_of(user.machine))):
        assert saved_record_bytes(machine) // item_bytes == history.SAVED_WEIGHT // history.MAX_WEIGHT
        assert saved_record_bytes(machine, 1_000_003) // item_bytes == 5


def test_the_values_in_a_batch_are_charged_once():
    user = User(level=5)
    puts = [claim_driver.command(Put(b"a", bytes(9_973)), Put(b"b", b""))] * 7
    claim_driver.batch(user, *puts)
    assert user.machine.history.added_bytes // 9_973 == 7
