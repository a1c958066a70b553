"""The exact limits of the quota. They decide what a log entry does, so they must never change."""

import pytest

from tests.unit.statemachine.driver import User, one
from zraft.protocol.codec import Op, pack_batch
from zraft.protocol.txn_schema import Delete, Put
from zraft.statemachine import quota

MIB = 1024 * 1024
QUOTA, RESERVE = 10_001, 20_003
KEY, LEASED_KEY, LEASE = 256, 264, 768
PLAIN, AUTO_REVOKE, WITH_KEY = 1, 2, 3


def test_the_limits_are_those_of_feature_level_3():
    assert [quota.reserve_bytes(size) for size in (1, 32 * MIB + 7, 800 * MIB + 9)] == [4 * MIB, 4 * MIB, 100 * MIB + 1]
    assert [quota.result_cache_bytes(size) for size in (0, 1, 800 * MIB + 9)] == [0, 32 * MIB, 100 * MIB + 1]
    assert (quota.MAX_LEASES, quota.RESERVE_LEASES) == (500_000, 50_000)


@pytest.fixture
def store_with(monkeypatch):
    """Return a function that creates a store with three leases, which has used this much of the reserve."""
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", RESERVE)

    def create(used, excess=0):
        user = User(level=3)
        for lease in (PLAIN, AUTO_REVOKE, WITH_KEY):
            user.do(Op.GRANT, lease, 60_000, lease == AUTO_REVOKE)
        user.transact([], (Put(b"leased", b"", WITH_KEY), Put(b"old", bytes(2000))))
        user.do(Op.SET, b"a", bytes(QUOTA + excess + min(used, 0) - user.machine.store_bytes - KEY - 1))
        user.machine.set_quota(QUOTA)
        while used > 0:
            size = used if used < 4000 else 3000
            key = b"q/claims/%d" % used
            assert user.transact([], (Put(key, bytes(size - LEASED_KEY - len(key)), WITH_KEY),))[0] == 0
            used -= size
        return user

    return create


def admitted(result):
    assert result[0] == 0 or result[1].startswith("quota exceeded")
    return result[0] == 0


@pytest.mark.parametrize("over", [-1, 0, 1])
@pytest.mark.parametrize("free", [0, 1003])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_data_may_grow_up_to_the_quota(store_with, over, free, in_transaction):
    for key, size in [(b"old", 2000 + free), *[(b"new key", free - KEY - 7)] * bool(free)]:
        user, value = store_with(-free), bytes(size + over)
        result = user.transact([], (Put(key, value),)) if in_transaction else user.do(Op.SET, key, value)
        assert admitted(result) == (over <= 0)


@pytest.mark.parametrize("over", [-1, 0, 1])
def test_an_overfull_store_admits_a_set_that_does_not_grow(store_with, over):
    assert admitted(store_with(0, 5000).do(Op.SET, b"old", bytes(2000 + over))) == (over <= 0)


@pytest.mark.parametrize("over", [-1, 0, 1])
@pytest.mark.parametrize("excess", [0, 777])
@pytest.mark.parametrize(("auto_revoke", "limit"), [(False, RESERVE), (True, RESERVE // 2)])
def test_leases_may_use_the_reserve_and_auto_revoke_leases_half_of_it(store_with, over, excess, auto_revoke, limit):
    user = store_with(limit - LEASE + over, excess)
    assert admitted(user.do(Op.GRANT, 9, 60_000, auto_revoke)) == (over <= 0)


@pytest.mark.parametrize("over", [-1, 0, 1])
@pytest.mark.parametrize("key", [b"lock/1", b"q/claims/x"])
def test_locks_and_claims_may_grow_up_to_the_end_of_the_reserve(store_with, over, key):
    user = store_with(RESERVE - 1000)
    assert admitted(user.transact([], (Put(key, bytes(100), PLAIN),)))
    assert admitted(user.transact([], (Put(key, bytes(1000 - LEASED_KEY - len(key) + over), PLAIN),))) == (over <= 0)


@pytest.mark.parametrize("over", [-1, 0, 1])
def test_only_small_records_count_as_locks(store_with, over):
    assert admitted(store_with(0).transact([], (Put(b"lock/1", bytes(4096 - 44 + over), PLAIN),))) == (over <= 0)


@pytest.mark.parametrize("over", [-1, 0, 1])
def test_other_data_cannot_grow_along_with_a_lock(store_with, over):
    user = store_with(0)
    user.transact([], (Put(b"lock/1", bytes(100), PLAIN),))
    puts = Put(b"old", bytes(2000 + over)), Put(b"lock/1", bytes(300), PLAIN), Put(b"q/claims/x", b"", PLAIN)
    assert admitted(user.transact([], puts)) == (over <= 0)


@pytest.mark.parametrize("over", [-1, 0, 1])
@pytest.mark.parametrize("lease", [PLAIN, AUTO_REVOKE, WITH_KEY])
def test_beyond_a_quarter_of_the_reserve_a_rejected_write_revokes_its_empty_lease(store_with, over, lease):
    user = store_with(RESERVE // 4 - LEASED_KEY - 1 + over)
    assert not admitted(user.transact([], (Put(b"k", b"", lease),)))
    assert user.machine.lease_count == 3 - (lease == AUTO_REVOKE or (lease == PLAIN and over > 0))


@pytest.mark.parametrize("over", [-1, 0, 1])
@pytest.mark.parametrize(("leases", "charged"), [((PLAIN,), 1), ((AUTO_REVOKE,), 0), ((WITH_KEY,), 0), ((PLAIN, 4), 2)])
def test_beyond_a_quarter_of_the_reserve_a_write_pays_for_its_new_leases(store_with, over, leases, charged):
    user = store_with(RESERVE // 2)
    user.do(Op.GRANT, 4, 60_000)
    user.transact([], (Put(b"q/claims/x", bytes(1000), WITH_KEY),))
    freed = KEY + 3 + 2000 + LEASED_KEY + 10 + 1000
    value = bytes(freed - len(leases) * (LEASED_KEY + 1) - charged * LEASE + over)
    puts = [Put(b"%d" % lease, value if lease == leases[0] else b"", lease) for lease in leases]
    assert admitted(user.transact([], (Delete(*one(b"old")), Delete(*one(b"q/claims/x")), *puts))) == (over <= 0)


@pytest.mark.parametrize(("auto_revoke", "limit"), [(False, 13), (True, 9)])
@pytest.mark.parametrize("in_one_entry", [False, True])
def test_the_number_of_leases_is_limited_only_with_a_quota(store_with, monkeypatch, auto_revoke, limit, in_one_entry):
    monkeypatch.setattr(quota, "MAX_LEASES", 6)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 7)
    user, grant = store_with(0), (Op.GRANT, 0, 60_000, auto_revoke)
    for quota_bytes, count in ((MIB, limit), (0, limit + 15)):
        user.machine.set_quota(quota_bytes)
        if in_one_entry:
            user.raw(pack_batch(user.session, user.number + 1, user.number, [grant] * 15))
            user.number += 15
        else:
            for _ in range(15):
                user.do(*grant)
        assert user.machine.lease_count == count
    assert admitted(user.transact([], (Put(b"k", b"", PLAIN),)))
