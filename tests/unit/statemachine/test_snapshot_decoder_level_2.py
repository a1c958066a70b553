"""Snapshots at feature level 2: reads of past revisions after a restore, and validation."""

import pytest

from tests.unit.statemachine.driver import User, chunks_of, restored
from zraft.protocol.codec import MAX_CHUNK_BYTES, Op, Query, ResultCode, decode_chunk, encode_chunk
from zraft.protocol.limits import MAX_VALUE_BYTES
from zraft.protocol.txn_schema import Delete, Put
from zraft.statemachine import history
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.record import make_record
from zraft.statemachine.snapshot_decoder import SnapshotError
from zraft.statemachine.snapshot_encoder import HEAD, HISTORY, KEYS, LEASES


@pytest.fixture
def user():
    """Revision 3 put a and b with lease 7 and lease 8, revision 4 changed a and deleted c."""
    user = User()
    user.do(Op.GRANT, 7, 5_000)
    user.do(Op.GRANT, 8, 5_000)
    user.do(Op.SET, b"c", b"1")
    user.transact([], (Put(b"a", b"1", 7), Put(b"b", b"1", 8)))
    user.transact([], (Put(b"a", b"2", 7), Delete(b"c", None)))
    return user


def read_at(user, revision):
    code, *rest = user.query(Query.READ, revision, 1000, b"", None)
    return {entry[0]: entry[1] for entry in rest[0]} if code == ResultCode.OK else (code, *rest)


def test_old_revisions_can_be_read_after_a_restart(user):
    user.machine = restored(chunks_of(user.machine))
    assert [read_at(user, revision) for revision in (1, 2, 3, 4)] == [
        {},
        {b"c": b"1"},
        {b"a": b"1", b"b": b"1", b"c": b"1"},
        {b"a": b"2", b"b": b"1"},
    ]


def test_snapshot_includes_a_deterministic_subset_of_replaced_records(user, monkeypatch):
    monkeypatch.setattr(history, "SAVED_REPLACED_BYTES", 300)
    for number in range(10):
        user.do(Op.SET, b"x", b"%d" % number * 64)
    first = chunks_of(user.machine)
    before, user.machine = user.machine, restored(first)
    assert chunks_of(user.machine) == first
    assert user.machine.history.begin == before.history.begin, "watches can resume from any revision"
    assert read_at(user, 10) == (ResultCode.FORGOTTEN, 11)
    assert read_at(user, 11) == {b"a": b"2", b"b": b"1", b"x": b"6" * 64}
    assert user.query(Query.CHANGES, 10, b"", None, True) == (ResultCode.FORGOTTEN, 11), "its previous entry is gone"
    assert user.query(Query.CHANGES, 11, b"", None, True)[1][0][6] is not None


@pytest.mark.parametrize("established", [False, True])
def test_a_dropped_previous_entry_ends_only_the_watches_that_need_it(user, monkeypatch, established):
    def changes(since, previous=True, deletes=True):
        code, rows, *_ = user.query(Query.CHANGES, since, b"x", None, previous, False, True, deletes, None, established)
        return [row[2] - start for row in rows] if code == ResultCode.OK else code

    monkeypatch.setattr(history, "SAVED_REPLACED_BYTES", -1)
    start = user.machine.revision
    user.do(Op.SET, b"x", b"new")
    user.transact([], (Put(b"y", b"new"), Put(b"x", b"replaced")))
    user.do(Op.DELETE, b"y")
    user.machine = restored(chunks_of(user.machine))
    assert changes(start, previous=False) == [1, 2, 2, 3]
    assert changes(start) == [1], "a new key has no previous entry, and a revision is never split"
    assert changes(start + 1) == changes(start + 2) == ResultCode.FORGOTTEN
    assert changes(start + 2, deletes=False) == []
    user.do(Op.FORGET, start + 2)
    assert changes(start + 1) == [2, 2], "as in etcd, a compaction only removes the previous entry"


@pytest.mark.slow
def test_changes_that_keep_large_values_are_restored(user):
    """These commands are small, so sizing chunks by command size would exceed the chunk limit."""
    user.do(Op.SET, b"large", bytes(MAX_VALUE_BYTES))
    for _ in range(10):
        user.transact([], (Put(b"large", None),))
    chunks = chunks_of(user.machine)
    assert max(map(len, chunks)) <= MAX_CHUNK_BYTES
    assert restored(chunks).history.begin == user.machine.history.begin


def test_replaced_records_count_toward_the_memory_limit(user, monkeypatch):
    monkeypatch.setattr(history, "SLACK_BYTES", 0)
    machine = StateMachine(history_bytes=100_000)
    machine.skip(1, 0, level=2)
    user.machine = machine
    user.session, user.number = user.open(), 0
    for _ in range(20):
        user.do(Op.SET, b"x", bytes(20_000))
    assert 2 <= len(machine.history) <= 4, "four replaced records are 80,000 bytes, and each command has 20,000"
    for _ in range(20):
        user.do(Op.SET, b"x", b"")
    assert len(machine.history) == 21


def test_revisions_before_level_2_can_be_watched_but_not_read():
    user = User()
    user.machine = StateMachine()
    user.session, user.number = user.open(), 0
    user.do(Op.SET, b"a", b"1")
    user.do(Op.SET, b"a", b"2")
    assert read_at(user, 2) == {b"a": b"2"}
    user.skip(level=2)
    user.do(Op.SET, b"a", b"3")
    user.machine = restored(chunks_of(user.machine))
    assert [read_at(user, revision) for revision in (1, 2, 3, 4)] == [
        (ResultCode.FORGOTTEN, 2),
        {b"a": b"2"},
        {b"a": b"2"},
        {b"a": b"3"},
    ]
    assert [change[2] for change in user.query(Query.CHANGES, 0, b"", None)[1]] == [1, 2, 4]


def changed(chunks, kind, *fields):
    """Return the chunks with the fields of those of `kind` replaced."""
    return [encode_chunk(kind, *fields) if decode_chunk(chunk)[0] == kind else chunk for chunk in chunks]


def test_inconsistent_chunks_are_rejected(user):
    chunks = chunks_of(user.machine)
    found = {decode_chunk(chunk)[0]: decode_chunk(chunk)[1:] for chunk in chunks}
    (head, (keys, records), (leases,), (runs,)) = (found[kind] for kind in (HEAD, KEYS, LEASES, HISTORY))
    assert restored(changed(chunks, HEAD, *head)).state_hash == user.machine.state_hash

    no_lease = make_record(b"b", b"1", 3, 3, 1)
    unknown_lease = make_record(b"b", b"1", 3, 3, 1, 9)
    raised, first, second, third = runs
    wrong = [
        (HEAD, head[:-1]),
        (HEAD, (*head[:7], 3, head[8])),  # a feature level that does not match the state hash
        (HEAD, (*head[:7], 1, head[8])),
        (HEAD, (*head[:8], 5)),
        (HEAD, (*head[:6], 1, *head[7:])),
        (KEYS, (keys, (records[0], no_lease))),
        (KEYS, (keys, (records[0], unknown_lease))),
        (KEYS, (keys, (records[0], unknown_lease[:40]))),
        (LEASES, ((),)),
        (LEASES, (leases[:1],)),
        (LEASES, (leases[::-1],)),
        (LEASES, ((leases[0], leases[0]),)),
        (LEASES, (((0, 5_000, 6_000), *leases),)),
        (LEASES, ((leases[0], (8, 5_000)),)),
        (LEASES, ((leases[0], (8, 999, 6_000)),)),
        (LEASES, ((leases[0], (8, 5_000, 6_001)),)),
        (LEASES, ((leases[0], (8, 5_000, 5_999)),)),
        (HISTORY, ((raised, first, second),)),
        (HISTORY, ((first, second, third),)),
        (HISTORY, ((raised, first, second, (*third[:4], third[4][:1], third[5])),)),
        (HISTORY, ((raised, first, second, (*third[:4], (records[1], records[1]), third[5])),)),
        (HISTORY, ((raised, first, second, (*third[:4], (7, b""), third[5])),)),
        (HISTORY, ((raised, first, (3, 5, *second[2:]), third),)),
        (HISTORY, ((raised, first, second, third[:5]),)),
        (HISTORY, ((raised, first, (*second[:5], 0), third),)),
    ]
    for number, (kind, fields) in enumerate(wrong):
        with pytest.raises(SnapshotError):
            pytest.fail(f"{number} was accepted: {restored(changed(chunks, kind, *fields))}")


def test_current_revision_can_be_watched_after_a_restore(user):
    """Clients read the keys and then watch from the returned revision, inclusive."""
    user.machine.jump(user.machine.last_applied + 1_000, level=3)
    user.machine.start_epoch(1_004)
    user.machine = restored(chunks_of(user.machine))
    present = user.machine.revision
    assert present == 1_004
    assert user.query(Query.CHANGES, present - 1, b"", None) == (ResultCode.OK, (), present)
    assert user.query(Query.CHANGES, present - 2, b"", None) == (ResultCode.FORGOTTEN, present - 1)
    user.do(Op.SET, b"d", b"1")
    assert [change[2] for change in user.query(Query.CHANGES, present - 1, b"", None)[1]] == [present + 1]


@pytest.mark.parametrize("restarts", [False, True])
def test_changes_of_level_1_arrive_without_previous_entries_after_the_level_has_risen(restarts):
    user = User(level=1)
    user.do(Op.SET, b"x", b"1")
    user.do(Op.SET, b"x", b"2")
    user.machine._store.raise_level(2)
    user.do(Op.SET, b"x", b"3")
    user.machine._store.raise_level(3)
    if restarts:
        user.machine = restored(chunks_of(user.machine))
    code, rows, *_ = user.query(Query.CHANGES, 0, b"", None, True)
    assert code == ResultCode.OK
    assert [(row[1], row[6] and row[6][1]) for row in rows] == [(b"1", None), (b"2", None), (b"3", b"2")]
