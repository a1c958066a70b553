"""A watch resumes in evicted history exactly if it cannot have missed a change."""

from random import Random

import pytest

from tests.unit.statemachine.driver import User, chunks_of, one, restored, resumed
from zraft.protocol.codec import Op, Query, ResultCode
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.txn_schema import Delete, Put
from zraft.statemachine import history
from zraft.statemachine.work import finish

KEY = b"leader"
SERVICES = b"services/", b"services0"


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


def watched(machine, since, keys=one(KEY), details=None):  # noqa: B008
    """Return the revisions of all changes of a range, or None if the watch fails."""
    revisions = []
    while since < machine.revision:
        batch = resumed(machine, since, *keys, details)
        if batch is None:
            return None
        revisions += [change[2] for change in batch.changes]
        since = batch.revision
    return revisions


@pytest.mark.slow
@pytest.mark.parametrize("keys", [one(KEY), (b"l", b"m")], ids=["key", "prefix"])
@pytest.mark.parametrize("details", [None, WatchDetails(established=True), WatchDetails(puts=False)])
def test_every_position_agrees_with_a_complete_history(keys, details):
    user, rng = User(4), Random(1)
    changes = {}  # whether the key exists afterwards, by revision
    continued = 0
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
            if last_evicted <= since or (last_evicted == since + 1 and changes[last_evicted]):
                wants_puts = details is None or details.puts
                expected = [at for at, is_put in changes.items() if at > since and (wants_puts or not is_put)]
            assert watched(user.machine, since, keys, details) == expected
            continued += bool(expected)
    assert continued


@pytest.mark.parametrize("has_missed_a_change", [False, True])
def test_only_the_record_of_the_watched_key_counts_in_a_revision_with_several_keys(has_missed_a_change):
    user = User(5)
    before, after = b"before", b"trailing"
    for key in (before, KEY, after):
        since = put(user, key)
    put(user, b"other")
    for key in [KEY] if has_missed_a_change else [before, after]:
        put(user, key)
    evict(user)
    user.transact((), tuple(Put(key, b"new") for key in (before, KEY, after)))
    assert watched(user.machine, since) == (None if has_missed_a_change else [user.machine.revision])


def test_only_a_deletion_within_the_range_ends_its_watch():
    user = User(5)
    for key in (b"services", b"services/a", b"services0"):
        since = put(user, key)
    user.transact((), (Delete(*one(b"services")), Delete(*one(b"services0"))))
    evict(user)
    assert watched(user.machine, since, SERVICES) == []
    assert watched(user.machine, since, one(b"absent")) == []
    assert watched(user.machine, since, one(b"services")) is None
    deleted = user.do(Op.DELETE, b"services/a")[-1]
    assert watched(user.machine, since, SERVICES) == [deleted]
    evict(user)
    assert watched(user.machine, deleted - 1, SERVICES) is None
    assert watched(user.machine, deleted, SERVICES) == []


@pytest.mark.parametrize("query", [Query.WATCH, Query.CHANGES])
def test_a_read_resumes_like_a_watch(query):
    user = User(5)
    since = put(user, b"services/a")
    evict(user)
    assert user.query(query, since, *SERVICES) == (ResultCode.OK, (), user.machine.revision)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_the_put_directly_after_the_start_is_sent_from_its_record(is_replaced):
    user = User(5)
    created = put(user, b"services/a")
    written = user.do(Op.SET, b"services/a", b"second")[1]
    evict(user)
    later = [put(user, b"services/a")] if is_replaced else []
    batch = resumed(user.machine, written - 1, *SERVICES, WatchDetails(previous=True))
    assert batch.changes == [(b"services/a", b"second", written, created, 2, 0, None)]
    assert watched(user.machine, written - 1, SERVICES) == [written, *later]


def test_several_puts_directly_after_the_start_end_the_watch_because_their_order_is_unknown():
    user = User(5)
    user.transact((), (Put(b"services/b", b""), Put(b"services/a", b"")))
    written = user.machine.revision
    evict(user)
    assert watched(user.machine, written - 1, SERVICES) is None
    assert watched(user.machine, written - 1, one(b"services/b")) == [written]


def suspended(user, missed=None):
    """Return a proof that has scanned the first of many keys. With `missed`, its watch has missed a put of that key."""
    for number in range(10, 40):
        since = put(user, b"services/%d" % number)
    put(user, b"other")
    if missed:
        put(user, missed)
    evict(user)
    work = user.machine.watch_changes(3, since, *SERVICES)
    assert next(work) == 3
    return work


def test_a_large_range_is_checked_in_small_steps():
    steps = list(suspended(User(5)))
    assert len(steps) >= 10
    assert max(steps) < 6


@pytest.mark.parametrize("is_replaced", [False, True], ids=["in the records", "in the index"])
@pytest.mark.parametrize("missed", range(5))
def test_no_key_is_skipped_between_two_steps(missed, is_replaced):
    user = User(5)
    keys = [b"services/a" + bytes(length) for length in range(5)]  # each directly follows the previous one
    since = max(put(user, key) for key in keys)
    put(user, b"other")
    put(user, keys[missed])
    evict(user)
    for key in keys if is_replaced else []:
        put(user, key)
    assert finish(user.machine.watch_changes(2, since, *SERVICES)) is None


@pytest.mark.parametrize("key", [b"services/10", b"services/39"], ids=["scanned", "not yet scanned"])
@pytest.mark.parametrize("op", [Op.SET, Op.DELETE])
def test_a_change_during_the_proof_is_delivered(key, op):
    user = User(5)
    work = suspended(user)
    changed = user.do(op, key, *[b"new"] if op == Op.SET else [])[-1]
    assert [change[2] for change in finish(work).changes] == [changed]


@pytest.mark.parametrize("op", [Op.SET, Op.DELETE])
def test_a_change_during_the_proof_does_not_hide_a_dropped_one(op):
    user = User(5)
    work = suspended(user, missed=b"services/39")
    user.do(op, b"services/39", *[b"new"] if op == Op.SET else [])
    assert finish(work) is None


@pytest.mark.parametrize("steps", range(13))
@pytest.mark.parametrize("event", ["eviction", "compaction", "jump"])
def test_a_proof_fails_if_it_is_overtaken(event, steps):
    user = User(5)
    work = suspended(user)
    for _ in range(steps):
        next(work)
    if event == "eviction":
        put(user, b"services/10")
        evict(user)
    elif event == "compaction":
        user.do(Op.FORGET, user.machine.revision)
    else:
        user.machine.start_epoch(0, base_revision=1_000)
    assert finish(work) is None


@pytest.mark.parametrize("is_evicted", [False, True], ids=["change retained", "change evicted"])
def test_a_proof_outlasts_the_eviction_of_other_keys_that_it_was_indexing(is_evicted):
    user = User(5)
    since = put(user, b"services/a")
    evict(user)
    deleted = user.do(Op.DELETE, b"services/a")[-1]
    put(user, b"other")
    work = user.machine.watch_changes(2, since, *SERVICES)
    next(work)
    index = user.machine.history.first_changes_after(since)
    while user.machine.history.retained < (deleted if is_evicted else index.through + 1):
        put(user, b"other")
    batch = finish(work)
    assert (batch and [change[2] for change in batch.changes]) == (None if is_evicted else [deleted])


def test_a_snapshot_summarizes_only_the_deletions_since_the_previous_one(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 200_000)
    monkeypatch.setattr(history, "STEP_KEYS", 1)
    user = User(5)
    keys = [b"job/%d" % number for number in range(10)]
    for count, key in enumerate(keys, 1):
        put(user, key)
        deleted = user.do(Op.DELETE, key)[-1]
        assert sum(user.machine.history.summarize_through(deleted)) == 1
        summary = finish(user.machine.history.summarize_through(deleted))
        assert [each for each in keys if summary.may_include(*one(each), 0)] == keys[:count]
    earlier = finish(user.machine.history.summarize_through(deleted - 1))
    assert [key for key in keys if earlier.may_include(*one(key), 0)] == keys[:-1]


@pytest.mark.parametrize("count", [1, 50], ids=["evicted", "bulk without keys"])
def test_a_snapshot_summarizes_what_was_dropped_since_the_previous_one(monkeypatch, count):
    monkeypatch.setattr(history, "MAX_CHANGED_KEYS", 10)
    user = User(5)
    for number in range(count):
        since = put(user, b"services/%d" % number)
    finish(user.machine.history.summarize_through(since))
    user.transact((), (Delete(*SERVICES),))
    if count == 1:
        evict(user)
    assert finish(user.machine.history.summarize_through(user.machine.revision)).may_include(*SERVICES, since)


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


@pytest.mark.parametrize("count", [15, 50], ids=["keys retained", "keys dropped"])
def test_a_bulk_delete_ends_only_the_watches_near_its_keys(monkeypatch, count):
    monkeypatch.setattr(history, "MAX_CHANGED_KEYS", 10)
    user = User(5)
    for number in range(count):
        since = put(user, b"services/%d" % number)
    evict(user)
    user.transact((), (Delete(*SERVICES),))
    deleted = user.machine.revision
    assert watched(user.machine, since, (b"l", b"m")) == []
    batch = resumed(user.machine, since, *SERVICES, WatchDetails(offset=0))
    assert (batch and batch.changes[0][:3]) == ((b"services/0", None, deleted) if count == 15 else None)
    evict(user)
    assert watched(user.machine, since, (b"l", b"m")) == []
    assert watched(user.machine, since, SERVICES) is None
    assert watched(user.machine, since, one(b"services/7")) is None


def test_watches_of_absent_keys_share_one_scan_whose_index_is_released():
    user = User(5)
    since = put(user)
    evict(user)
    assert watched(user.machine, since, one(b"absent")) == []
    scanned = user.machine.history.scanned
    assert watched(user.machine, since, one(b"missing")) == []
    assert user.machine.history.scanned == scanned
    evict(user)
    assert user.machine.history._first_changes is None


def test_watches_of_keys_that_changed_recently_share_one_scan(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 200_000)
    monkeypatch.setattr(history, "BLOCK_REVISIONS", 2)
    user = User(5)
    keys = [b"quiet/%d" % number for number in range(10)]
    since = max(put(user, key) for key in keys)
    evict(user)
    revisions = [[put(user, key)] for key in keys]
    assert [watched(user.machine, since, one(key)) for key in keys] == revisions
    assert user.machine.history.scanned < 2 * len(user.machine.history)
