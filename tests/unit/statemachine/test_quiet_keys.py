"""A watch of one key resumes in evicted history exactly if it cannot have missed a change."""

from random import Random

import pytest

from tests.unit.statemachine.driver import User, chunks_of, one, restored
from zraft.protocol.codec import Op
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.txn_schema import Delete, Put
from zraft.statemachine import history

KEY = b"leader"


@pytest.fixture(autouse=True)
def small_history(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 6_000)
    monkeypatch.setattr(history, "SLACK_BYTES", 0)
    monkeypatch.setattr(history, "MAX_SCANNED_CHANGES", 3)


def put(user, key=KEY):
    return user.do(Op.SET, key, b"value")[1]


def evict(user):
    revision = user.machine.revision
    while user.machine.history.retained <= revision:
        put(user, b"other")


def watched(machine, since, key=KEY, details=None):
    """Return the revisions of all changes of a key, or None if the watch fails."""
    revisions = []
    while since < machine.revision:
        batch = machine.changes_since(since, *one(key), details)
        if batch is None:
            return None
        revisions += [change[2] for change in batch.changes]
        since = batch.revision
    return revisions


@pytest.mark.parametrize("details", [None, WatchDetails(established=True), WatchDetails(puts=False)])
def test_every_position_agrees_with_a_complete_history(details):
    user, rng = User(4), Random(1)
    changes = {}  # whether the key exists afterwards, by revision
    resumed = 0
    for _ in range(150):
        if rng.random() < 0.85:
            put(user, b"other")
        elif user.get(KEY) and rng.random() < 0.4:
            changes[user.do(Op.DELETE, KEY)[-1]] = False
        else:
            changes[put(user)] = True
        begin = user.machine.history.begin
        last_evicted = max((revision for revision in changes if revision <= begin), default=0)
        for since in range(max(0, last_evicted - 2), begin):
            expected = None
            if changes.get(last_evicted) and last_evicted <= since:
                wants_puts = details is None or details.puts
                expected = [at for at, is_put in changes.items() if at > since and (wants_puts or not is_put)]
            assert watched(user.machine, since, details=details) == expected
            resumed += bool(expected)
    assert resumed


@pytest.mark.parametrize("has_missed_a_change", [False, True])
def test_only_the_record_of_the_watched_key_counts_in_a_revision_with_several_keys(has_missed_a_change):
    user = User(5)
    before, after = b"before", b"trailing"
    for key in (before, KEY, after):
        since = put(user, key)
    for key in [KEY] if has_missed_a_change else [before, after]:
        put(user, key)
    evict(user)
    user.transact((), tuple(Put(key, b"new") for key in (before, KEY, after)))
    assert watched(user.machine, since) == (None if has_missed_a_change else [user.machine.revision])


def test_ranges_and_absent_keys_need_the_history():
    user = User(5)
    since = put(user)
    evict(user)
    assert watched(user.machine, since) == []
    assert watched(user.machine, since, b"absent") is None
    assert user.machine.changes_since(since, KEY, KEY + b"\1") is None


def test_the_start_must_follow_an_explicit_compaction():
    user = User(5)
    put(user)
    evict(user)
    compacted = user.machine.revision
    user.do(Op.FORGET, compacted)
    evict(user)
    assert watched(user.machine, compacted - 2) is None
    assert watched(user.machine, compacted - 1) == []


def test_the_start_must_follow_a_jump():
    user = User(5)
    put(user)
    user.machine.start_epoch(0, base_revision=1_000)
    evict(user)
    assert watched(user.machine, 998) is None
    assert watched(user.machine, 999) == []


def test_a_snapshot_without_its_configuration_proves_nothing():
    user = User(5)
    since = put(user)
    evict(user)
    assert watched(restored(chunks_of(user.machine)), since) is None


def test_a_change_without_its_replaced_record_proves_nothing():
    user = User(1)
    since = put(user)
    evict(user)
    assert watched(user.machine, since) == []
    put(user)
    assert watched(user.machine, since) is None


def test_a_bulk_delete_that_was_dropped_proves_nothing(monkeypatch):
    monkeypatch.setattr(history, "MAX_CHANGED_KEYS", 10)
    user = User(5)
    since = put(user)
    for number in range(50):
        put(user, b"other/%d" % number)
    user.transact((), (Delete(b"a", b"z"),))
    assert watched(user.machine, since) is None
    put(user)
    assert watched(user.machine, since) is None


def test_watches_of_absent_keys_share_one_scan_whose_index_is_released(monkeypatch):
    monkeypatch.setattr(history, "BLOCK_REVISIONS", 2)  # a scan within one block is not counted
    user = User(5)
    since = put(user)
    evict(user)
    deleted = user.do(Op.DELETE, KEY)[-1]
    assert watched(user.machine, since) == [deleted]
    scanned = user.machine.history.scanned
    assert watched(user.machine, since, b"absent") is None
    assert user.machine.history.scanned == scanned
    evict(user)
    assert not user.machine.history._first_changes


def test_watches_of_keys_that_changed_recently_share_one_scan(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 200_000)
    monkeypatch.setattr(history, "BLOCK_REVISIONS", 2)
    user = User(5)
    keys = [b"quiet/%d" % number for number in range(10)]
    since = max(put(user, key) for key in keys)
    evict(user)
    revisions = [[put(user, key)] for key in keys]
    assert [watched(user.machine, since, key) for key in keys] == revisions
    assert user.machine.history.scanned < 2 * len(user.machine.history)
