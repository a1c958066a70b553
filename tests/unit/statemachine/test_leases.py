"""Lease expiry, limits and the lock index. `test_machine_naive_model` covers combinations with other commands.

Safety rule: leases-last.
"""

import pytest

from tests.unit.statemachine.driver import User, chunks_of, one, restored
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_query, pack_batch
from zraft.protocol.txn_schema import Delete, Put
from zraft.statemachine import leases, write_set


def test_lease_expires_at_the_first_entry_past_its_ttl_and_deletes_its_keys(user):
    assert user.do(Op.GRANT, 7, 5_000) == (0, 7, 5_000, 1)
    user.transact([], (Put(b"b", b"", lease=7), Put(b"a", b"", lease=7), Put(b"c", b"")))
    user.time_ms += 4_999
    user.skip()
    assert user.machine.lease_count == 1
    user.time_ms += 1
    assert user.query(Query.LEASE, 7)[:3] == (0, 5_000, 1)
    assert user.do(Op.SET, b"d", b"") == (0, 4), "the two keys were deleted in one revision, and this is the next"
    assert set(user.values()) == {b"c", b"d"}
    gone = user.query(Query.CHANGES, 2, b"", None)[1][:2]
    assert gone == ((b"a", None, 3, 0, 0, 0, None), (b"b", None, 3, 0, 0, 0, None)), "in the order of keys"
    assert user.query(Query.LEASE, 7) == (ResultCode.LEASE_UNKNOWN, 7)


def test_a_lease_is_shown_until_the_log_ends_it(user):
    """The clock of a leader that appends nothing runs ahead of the log, and the next leader continues from the log."""

    def query(*arguments):
        return decode_result(user.machine.query(encode_query(*arguments), user.time_ms + 6_000))

    user.do(Op.GRANT, 7, 5_000)
    assert query(Query.LEASE, 7)[:3] == (0, 5_000, 0)
    assert query(Query.LEASES, None, 10)[1] == ((7, 5_000, 0),)
    assert user.do(Op.RENEW, (7,))[1] == (5_000,)


def test_contenders_are_indexed_in_order_of_arrival(user):
    for lease, value in ((12, b"writer"), (10, b"reader"), (11, b"reader")):
        user.do(Op.GRANT, lease, 5_000)
        user.transact([], (Put(b"x/%x" % lease, value, lease), Put(b"x/nested/%x" % lease, b"", lease)))
    user.transact([], (Put(b"x/c", b"rewritten", 12), Put(b"x/0", b"data")))
    for machine in (user.machine, restored(chunks_of(user.machine))):
        user.machine = machine
        _, (first, second), total, _ = user.query(Query.CONTENDERS, b"x", 2)
        assert (first[0], second[0], total) == (b"x/c", b"x/a", 3)
        assert user.query(Query.LOCKS, b"x/", b"x0", 9)[1] == (b"x", b"x/nested")
        assert user.query(Query.LOCKS, b"x/\0", None, 9)[1] == (b"x/nested",)
        assert user.query(Query.LOCKS, b"", b"x/n", 9)[1] == user.query(Query.LOCKS, b"", None, 1)[1] == (b"x",)
        assert user.query(Query.POSITION, b"x/c", None)[1] == (0, 2, None)
        assert user.query(Query.POSITION, b"x/b", None)[1] == (2, 0, second)
        assert user.query(Query.POSITION, b"x/b", b"reader")[1] == (2, 0, first)
    user.do(Op.REVOKE, 12)
    assert user.query(Query.POSITION, b"x/b", b"reader")[1] == (1, 0, None)
    assert [user.query(Query.POSITION, key, None)[1] for key in (b"x/c", b"x/0")] == [None, None]


def test_lock_is_counted_while_it_has_a_contender(user):
    for lease in (10, 11, 12):
        user.do(Op.GRANT, lease, 5_000)
    user.transact([], (Put(b"jobs/a/a", b"", 10), Put(b"jobs/a/b", b"", 11), Put(b"jobs/b/c", b"", 12)))
    user.transact([], (Put(b"service/web", b"", 10), Put(b"jobs/c/a", b""), Put(b"jobs/d/a", b"", 11)))
    assert user.machine.lock_count == 2, "jobs/a and jobs/b"
    assert restored(chunks_of(user.machine)).lock_count == 2
    user.do(Op.SET, b"jobs/b/c", b"belongs to no lease")
    user.do(Op.REVOKE, 10)
    assert user.machine.lock_count == 1, "the next one holds jobs/a"
    user.do(Op.REVOKE, 11)
    assert user.machine.lock_count == 0


def test_lease_revoked_and_regranted_in_one_entry_uses_the_new_ttl(user):
    user.do(Op.GRANT, 7, 60_000)
    user.number += 2
    user.raw(pack_batch(user.session, user.number - 1, 0, [(Op.REVOKE, 7), (Op.GRANT, 7, 5_000)]))
    again = restored(chunks_of(user.machine))
    user.time_ms += 5_000
    user.skip()
    again.skip(again.last_applied + 1, user.time_ms)
    assert (user.machine.lease_count, user.machine.state_hash) == (0, again.state_hash)


def test_renewal_counts_from_its_entry_and_returns_0_if_too_late(user):
    user.do(Op.GRANT, 7, 5_000)
    user.time_ms += 4_999
    assert user.do(Op.RENEW, (7, 8)) == (0, (5_000, 0), 1)
    assert user.machine.next_lease_expiry_ms == 10_999
    user.time_ms += 5_000
    assert user.do(Op.RENEW, (7,)) == (0, (0,), 1)


def test_generated_lease_ids_are_never_reused(user):
    ids = [user.do(Op.GRANT, 0, 5_000)[1] for _ in range(3)]
    user.do(Op.REVOKE, ids[0])
    ids.append(user.do(Op.GRANT, 0, 5_000)[1])
    assert len(set(ids)) == 4
    assert user.do(Op.GRANT, ids[1], 5_000) == (ResultCode.LEASE_EXISTS, ids[1])


def test_lease_is_limited_to_the_keys_that_one_entry_may_change(user, monkeypatch):
    monkeypatch.setattr(write_set, "MAX_CHANGED_KEYS", 3)
    user.do(Op.GRANT, 7, 5_000)
    user.transact([], (Put(b"a", b"", 7), Put(b"b", b"", 7)))
    user.transact([], (Put(b"a", b"", 7), Put(b"c", b"", 7)))
    before = user.machine.revision
    assert user.transact([], (Put(b"d", b"", 7),)) == (
        ResultCode.BAD_COMMAND,
        "a lease has 4096 keys at most, and 4194304 bytes of keys and values",
    )
    assert user.machine.revision == before
    assert user.transact([], (Delete(*one(b"a")), Put(b"d", b"", 7)))[0] == ResultCode.OK


def test_mass_expiry_is_spread_over_several_entries(user, monkeypatch):
    monkeypatch.setattr(write_set, "MAX_CHANGED_KEYS", 10)
    for lease in range(1, 7):
        user.do(Op.GRANT, lease, 5_000 + lease)
        user.transact([], tuple(Put(b"%d%d" % (lease, number), b"", lease) for number in range(4)))
    user.time_ms += 9_000
    counts = []
    while (due_ms := user.machine.next_lease_expiry_ms) is not None and due_ms <= user.time_ms:
        assert user.do(Op.RENEW, (6,))[1] == (0,), "it has expired, although its keys are still there"
        counts.append(user.machine.key_count)
    assert counts == [16, 8, 0]


@pytest.mark.slow
def test_expiry_heap_stays_bounded(user):
    for _ in range(1_000):
        user.do(Op.GRANT, 7, 1 << 40)
        user.do(Op.RENEW, (7,))
        user.do(Op.REVOKE, 7)
    assert sum(map(len, user.machine._store.leases._queues)) < 200


def test_the_keys_of_a_lease_must_fit_into_a_response(monkeypatch):
    monkeypatch.setattr(leases, "MAX_LISTED_BYTES", 3)
    user = User(level=4)
    user.do(Op.GRANT, 1, 60_000), user.transact([], (Put(b"long", b"", 1),))
    code, text = user.query(Query.LEASE, 1)
    assert code != ResultCode.OK and "by prefix" in text


def test_a_page_of_leases_begins_after_the_last_one(user):
    for lease in (9, 7, 8):
        user.do(Op.GRANT, lease, 5_000)
    pages = [user.query(Query.LEASES, after, 2)[1:3] for after in (None, 8)]
    assert [([row[0] for row in rows], more) for rows, more in pages] == [([7, 8], True), ([9], False)]
