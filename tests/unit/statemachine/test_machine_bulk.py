"""Feature level 3: large values, bulk deletes and how watches receive them, and expiry in slices."""

import pytest

from tests.sampling import sampled
from tests.unit.statemachine.driver import User, chunks_of, restored
from zraft.actors.applier.watches import Watches
from zraft.client.core.request_types import rejection
from zraft.client.core.watches.position import WatchPosition
from zraft.client.values import ChangeBatch
from zraft.client.watch import select
from zraft.errors import Compacted
from zraft.messages import Entry, EntryKind
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, pack_batch
from zraft.protocol.limits import MAX_EXPIRED_SESSIONS, MAX_LARGE_VALUE_BYTES, SESSION_TIMEOUT_MS
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.txn_schema import Delete, Put
from zraft.sim.checks.reference import Reference
from zraft.statemachine import capacity, history, write_set

pytestmark = pytest.mark.slow

KEYS = [b"k/%05d" % number for number in range(4_500)]
DELETE_ALL = Delete(b"k/", b"k0")
LARGEST = bytes(MAX_LARGE_VALUE_BYTES)
PREVIOUS = WatchDetails(previous=True)


def filled(keys=KEYS, value=b"v"):
    """Return a user whose lease 7 has these keys."""
    user = User(level=3)
    user.do(Op.GRANT, 7, 5_000)
    step = 128 if len(value) < 10_000 else 1
    for at in range(0, len(keys), step):
        assert user.transact([], [Put(key, value, 7) for key in keys[at : at + step]])[0] == ResultCode.OK
    return user


def poll(position, machine):
    """Send one request of a watch, and return the batch that it completes, if any."""
    request = position.next_request()
    result = decode_result(machine.query(request.body))
    error = rejection(request, result[0], result[-1])
    if error is None:
        return position.take(request.convert(result), position.since, position.offset)
    if final := position.adapt_to(error):
        raise final
    return None


def next_changes(position, machine):
    return next(filter(None, (poll(position, machine) for _ in range(20)))).changes


def test_the_largest_value_works_in_every_command_and_in_snapshots():
    user = filled([b"k"], LARGEST)
    assert user.do(Op.CAS, b"k", LARGEST, LARGEST)[:2] == (0, True)
    assert user.do(Op.SET, b"k", LARGEST)[0] == 0
    assert user.transact([], [Put(b"k", LARGEST, 7, True)])[3][0][0][1] == LARGEST
    assert restored(chunks_of(user.machine)).state_hash == user.machine.state_hash


def test_level_2_keeps_its_value_limit():
    user, rejection = User(level=2), (ResultCode.BAD_COMMAND, "value has 1572864 bytes; the limit is 1048576")
    assert user.do(Op.SET, b"k", LARGEST) == user.do(Op.CAS, b"k", None, LARGEST) == rejection
    assert user.transact([], [Put(b"k", LARGEST)]) == rejection


@pytest.mark.parametrize(
    ("keys", "value"), sampled([(KEYS, b"v"), (KEYS[:7], LARGEST)], every=2), ids=["many", "large"]
)
@pytest.mark.parametrize("cause", sampled(["delete", "revoke", "expiry"], every=3))
def test_a_bulk_delete_is_one_revision_that_a_watch_delivers_whole(cause, keys, value):
    user = filled(keys, value)
    before = user.machine.revision
    if cause == "delete":
        assert user.transact([], [DELETE_ALL])[3] == ((len(keys), ()),)
    elif cause == "revoke":
        user.do(Op.REVOKE, 7)
    else:
        user.time_ms += 5_000
        user.skip()
    assert (user.machine.key_count, user.machine.revision) == (0, before + 1)
    changes = next_changes(WatchPosition(select(b"k/", True, PREVIOUS), before), user.machine)
    assert [change.key for change in changes] == keys
    assert all(change.previous.value == value for change in changes)
    assert user.query(Query.READ, before, 1, b"k/", b"k0")[2] == len(keys)


@pytest.mark.parametrize(("keys", "value"), [(KEYS, b"v"), (KEYS[:7], LARGEST)], ids=["many", "large"])
def test_a_watch_continues_between_fragments_on_a_node_that_loaded_a_snapshot(keys, value):
    user = filled(keys, value)
    before = user.machine.revision
    user.transact([], [DELETE_ALL])
    position = WatchPosition(select(b"k/", True, PREVIOUS), before)
    assert [poll(position, user.machine) for _ in range(2)] == [None, None]
    progress = ChangeBatch([], before)  # the notification of a leader that is still catching up
    assert (position.take(progress, before, position.offset), position.since) == (None, before)
    successor = restored(chunks_of(user.machine))
    if value is LARGEST:  # the snapshot has dropped the previous values, so only the first node can continue
        with pytest.raises(Compacted):
            next_changes(position, successor)
        successor = user.machine
    assert [change.key for change in next_changes(position, successor)] == keys
    user.do(Op.SET, b"k/next", b"")
    assert [change.key for change in next_changes(position, user.machine)] == [b"k/next"]


@pytest.mark.parametrize("keeps_keys", [True, False])
def test_a_revision_beyond_the_history_is_compacted_only_for_those_who_need_it(monkeypatch, keeps_keys):
    monkeypatch.setattr(history, "HISTORY_BYTES", 1 << 20 if keeps_keys else 1 << 19)
    user = filled(value=bytes(300))
    _, start = user.do(Op.SET, b"other", b"1")
    _, before = user.do(Op.SET, b"other", b"2")
    watches = Watches()
    watches.add([(1, WatchPosition(select(b"k/", True), before).next_request().body)])
    assert watches.respond(user.machine, 0) == []
    user.transact([], [DELETE_ALL])
    user.do(Op.SET, b"other", b"3")
    compacted = (ResultCode.FORGOTTEN, before + 1)
    assert [decode_result(body) for _, _, body in watches.respond(user.machine, 0)] == [compacted]

    unrelated = next_changes(WatchPosition(select(b"o", True, PREVIOUS), start), user.machine)
    assert [change.previous.value for change in unrelated] == [b"1", b"2"]
    assert user.query(Query.READ, start, 1_000, b"o", None)[1][0][1] == b"1"
    assert user.query(Query.READ, start, 1_000, b"", None) == compacted
    for machine in (user.machine, restored(chunks_of(user.machine))):
        with pytest.raises(Compacted):
            next_changes(WatchPosition(select(b"k/", True, WatchDetails(previous=keeps_keys)), before), machine)
        if keeps_keys:
            assert len(next_changes(WatchPosition(select(b"k/", True, WatchDetails()), before), machine)) == len(KEYS)


def test_a_failed_bulk_delete_and_one_during_a_snapshot_lose_nothing():
    user = filled()
    assert user.transact([], [DELETE_ALL, Put(b"missing", None)])[0] == ResultCode.KEY_UNKNOWN
    frozen = user.machine.freeze()
    user.transact([], [DELETE_ALL])
    assert restored(iter(frozen.next_chunk, None)).key_count == len(KEYS)


def test_transactions_behind_a_bulk_delete_are_retried_but_renewals_are_not():
    user = filled()
    commands = [(Op.TRANSACTION, (), ((2, b"", None),), ()), (Op.TRANSACTION, (), (), ()), (Op.RENEW, (7,))]
    _, results = user.raw(pack_batch(user.session, user.number + 1, user.number, commands))
    assert [decode_result(result)[0] for result in results] == [0, ResultCode.TOO_MANY_UNANSWERED, 0]


def test_deletes_and_leases_are_limited_by_their_number_of_keys(monkeypatch):
    for module in (capacity, write_set):
        monkeypatch.setattr(module, "MAX_DELETED_KEYS", 10)
    monkeypatch.setattr(write_set, "_FULL_CAPACITY", capacity.Capacity())
    user = filled(KEYS[:10])
    assert "a lease has 10 keys at most" in user.transact([], [Put(KEYS[10], b"", 7)])[1]
    user.do(Op.SET, KEYS[10], b"")
    assert "deletes 10 keys at most" in user.transact([], [DELETE_ALL])[1]
    user.do(Op.REVOKE, 7)
    assert list(user.values()) == [KEYS[10]]


def test_a_large_overdue_lease_waits_for_a_no_op():
    user = filled(KEYS[:100])
    user.time_ms += 5_000
    assert (user.do(Op.RENEW, (7,))[1], user.machine.key_count) == ((0,), 100)
    user.skip()
    assert user.machine.key_count == 0


def test_a_backlog_of_leases_expires_in_slices_and_a_lock_goes_first():
    user = User(level=3)
    for lease, key in enumerate(KEYS[:600], start=1):
        user.do(Op.GRANT, lease, 1_000, True)
        user.transact([], [Put(key, b"", lease)])
    user.do(Op.GRANT, 999, 2_000)
    user.transact([], [Put(b"lock", b"", 999)])
    user.time_ms += 2_000
    assert user.do(Op.RENEW, (600,))[1] == (0,)
    assert (user.get(b"lock"), user.machine.key_count) == (None, 585)
    user.machine = restored(chunks_of(user.machine))
    user.skip()
    assert list(user.values()) == KEYS[527:600]
    assert user.machine.next_lease_expiry_ms <= user.time_ms, "which makes the leader append another no-op"
    assert user.replayed().state_hash == user.machine.state_hash

    reference = Reference()
    reference.level = 3
    for index, (time_ms, data) in enumerate(user.entries[1:], start=2):
        kind, data = (EntryKind.NOOP, b"") if isinstance(data, int) else (EntryKind.COMMAND, data)
        reference.take(index, Entry(term=1, time_ms=time_ms, kind=kind, data=data))
    changes = user.query(Query.WATCH, 0, b"", None)[1]
    assert [change[:2] for change in reference.changes] == [(change[2], change[0]) for change in changes]


@pytest.mark.parametrize(("level", "left"), [(2, 0), (3, 101 - MAX_EXPIRED_SESSIONS)])
def test_sessions_expire_in_slices_from_level_3_on(level, left):
    user = User(level)
    sessions = [user.open() for _ in range(100)]
    user.time_ms += SESSION_TIMEOUT_MS
    user.skip()
    user.machine = restored(chunks_of(user.machine))
    assert user.machine.session_count == left
    assert user.set(sessions[-1], 1, b"k", b"") == (ResultCode.SESSION_UNKNOWN,)
    assert user.machine.session_count == 0
