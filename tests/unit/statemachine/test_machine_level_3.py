"""Feature level 3: the first revision of a new store, and leases that are revoked with their last key."""

import msgpack
import pytest

from tests.unit.statemachine.driver import User, chunks_of, one, restored
from zraft.protocol.codec import Op, Query, ResultCode
from zraft.protocol.txn_schema import Delete, Put


@pytest.fixture
def user():
    return User(level=3)


def reload(user):
    before = user.machine.state_hash
    user.machine = restored(chunks_of(user.machine))
    assert user.machine.state_hash == before


def test_the_first_write_has_revision_1_and_stays_readable(user):
    reload(user)
    assert user.do(Op.SET, b"a", b"red") == (0, 1)
    user.do(Op.SET, b"a", b"blue")
    reload(user)
    assert user.query(Query.READ, 1, 1 << 20, b"", None)[1][0][:2] == (b"a", b"red")


def test_empty_transaction_advances_past_revision_0(user):
    assert [user.transact([], ())[1] for _ in range(2)] == [1, 1]
    user.do(Op.SET, b"a", b"")
    reload(user)
    assert [change[2] for change in user.query(Query.CHANGES, 0, b"", None)[1]] == [2]


@pytest.mark.parametrize("level", [1, 2])
def test_a_store_keeps_its_keys_when_it_is_raised_to_level_3(level):
    user = User(level)
    user.do(Op.SET, b"a", b"1")
    user.skip(3)
    reload(user)
    assert (user.machine.level, user.values()) == (3, {b"a": b"1"})


@pytest.mark.parametrize("auto_revoke", [False, True])
def test_only_an_auto_revoke_lease_ends_with_its_last_key(user, auto_revoke):
    user.do(Op.GRANT, 7, 5_000, auto_revoke)
    user.transact([], (Put(b"a", b"", 7), Put(b"b", b"", 7)))
    user.do(Op.RENEW, (7,))
    reload(user)
    user.do(Op.SET, b"a", b"")
    user.transact([], (Put(b"b", b"keeps its lease", None),))
    assert user.query(Query.LEASES, None, 10)[1] == ((7, 5_000, 5_000),)
    user.transact([], (Delete(*one(b"b")),))
    assert user.machine.lease_count == (0 if auto_revoke else 1)
    assert user.replayed().state_hash == user.machine.state_hash


def test_a_key_that_passes_through_several_leases_in_one_entry_keeps_only_the_last(user):
    for lease in (7, 8, 9):
        user.do(Op.GRANT, lease, 5_000, True)
    puts = [(Op.TRANSACTION, (), ((1, b"a", b"", lease),), ()) for lease in (7, 8, 9)]
    user.raw(msgpack.packb((user.session, user.number + 1, 0, Op.BATCH, puts)))
    assert [row[0] for row in user.query(Query.LEASES, None, 10)[1]] == [9]


def test_auto_revoke_is_rejected_at_level_2_as_released_nodes_reject_it():
    text = "a grant takes 2 arguments (lease or 0, ttl_ms), not 3"
    assert User(level=2).do(Op.GRANT, 7, 5_000, True) == (ResultCode.BAD_COMMAND, text)


@pytest.mark.parametrize("arguments", [(7,), (7, 5_000, 1), (7, 5_000, True, True), (7, 5, True)])
def test_a_malformed_grant_has_no_effect(user, arguments):
    assert user.raw(msgpack.packb((user.session, 1, 0, Op.GRANT, *arguments)))[0] == ResultCode.BAD_COMMAND
    assert user.machine.lease_count == 0
