"""From feature level 6 on, a job pays at its admission for its claim, its delay and its record."""

from itertools import product

import pytest

from tests.unit.statemachine.driver import chunks_of, one, restored
from tests.unit.statemachine.recount import assert_counters_match
from tests.unit.statemachine.tenants import Admin, Application, transaction
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, pack_batch
from zraft.protocol.txn_schema import INVALID_CLAIM, SHARED, Claim, Delete, Grant, Put
from zraft.statemachine import grants, quota

OK = ResultCode.OK
JOB_BYTES = 1018  # in the queue a/q, without a payload
LONGEST = b"+" + b"9" * 15


def name(number):
    return b"%016x-0123abcd" % number


def item(number, suffix=b"", queue=b"a/q"):
    return queue + b"/items/" + name(number) + suffix


def record(number, queue=b"a/q"):
    return queue + b"/.errors/0123abcd-%016x" % number


def shared(ttl_ms):
    return Grant(0, ttl_ms, True, SHARED)


def is_rejected(result):
    return result[0] == ResultCode.BAD_COMMAND and result[1].startswith("quota exceeded")


@pytest.fixture(params=["prefix", "store"])
def fill(request, monkeypatch):
    """Return a function that leaves no room, no reserve and no free lease."""

    def fill(admin):
        for limit in ("MAX_LEASES", "RESERVE_LEASES", "MIN_RESERVE_BYTES", "MIN_PREFIX_RESERVE_BYTES"):
            monkeypatch.setattr(quota, limit, 0)
        monkeypatch.setattr(quota, "reserve_bytes", lambda _: 0)
        admin.machine.set_quota(admin.machine.store_bytes if request.param == "store" else 10**9)
        if request.param == "prefix":
            admin.limit(b"a/", admin.query(Query.USAGE, b"a/", 0)[2])

    return fill


def test_a_job_counts_the_same_in_every_state():
    admin = Admin(6)
    admin.limit(b"a/", 10**6)
    dead = b"a/q/dead"
    steps = [
        [Put(item(1), b"")],
        [Put(b"a/q/claims/" + name(1), b"", Grant(0, 9000, True))],
        [Delete(b"a/", b"a0")],
        [Put(item(1, LONGEST, dead), b""), Put(record(1, dead), bytes(80))],
        [Put(dead + b"/claims/" + name(1) + LONGEST, b"delayed", shared(9000))],
        [Put(record(1, dead), bytes(81))],
    ]
    used = []
    for step in steps:
        assert admin.do(*transaction(*step))[0] == OK
        used.append(admin.used()[b"a/"])
        assert admin.query(Query.USAGE, b"", 9)[2:4] in ((0, ()), (used[-1], ((b"a/", len(admin.keys()), used[-1]),)))
        admin.reload()
        assert_counters_match(admin.machine)
    assert used == [JOB_BYTES, JOB_BYTES, 0, JOB_BYTES, JOB_BYTES, JOB_BYTES + 1]
    assert admin.machine.contents.balance == 0  # so the deposit is no larger than it must be


@pytest.mark.parametrize("write", [(Op.SET, item(1), b""), transaction(Put(item(1), b""))])
@pytest.mark.parametrize("limited", ["prefix", "store"])
@pytest.mark.parametrize(("room", "is_admitted"), [(JOB_BYTES, True), (JOB_BYTES - 1, False)])
def test_a_job_is_admitted_only_with_its_deposit(write, limited, room, is_admitted):
    admin = Admin(6, quota_bytes=room if limited == "store" else 0)
    admin.limit(b"a/", room if limited == "prefix" else 10**6)
    assert is_rejected(admin.do(*write)) != is_admitted


@pytest.mark.parametrize("is_restricted", [False, True])
def test_no_limit_rejects_a_claim_a_delay_or_a_short_record(fill, is_restricted):
    admin = Admin(6)
    user = Application(admin, "a") if is_restricted else admin
    user.do(Op.SET, item(1), b"job")
    fill(admin)
    assert user.do(*transaction(Claim(b"a/q", Grant(7, 9000, True))))[0] == OK
    claim, moved = b"a/q/claims/" + name(1), name(2) + b"+001"

    def retry(record_bytes):
        deletes = Delete(*one(item(1))), Delete(*one(claim))
        writes = Put(b"a/q/items/" + moved, b"job"), Put(record(1), bytes(record_bytes))
        return user.do(*transaction(*deletes, *writes, Put(b"a/q/claims/" + moved, b"delayed", shared(9000))))

    assert is_rejected(retry(81))
    assert retry(80)[0] == OK
    assert admin.machine.lease_count == 1  # that of the claim has ended with it


def test_a_prepaid_claim_lets_nothing_else_into_the_reserve():
    admin = Admin(6)
    admin.do(Op.SET, item(1), b"")
    admin.limit(b"a/", JOB_BYTES)
    assert is_rejected(admin.do(*transaction(Put(b"a/k", b""), Claim(b"a/q", Grant(7, 9000, True)))))
    assert admin.machine.lease_count == 0


def claimed_in_a_full_quota(limited, count=1):
    admin = Admin(6)
    for number in range(count):
        admin.do(Op.SET, item(number), b"")
        admin.do(*transaction(Put(b"a/q/claims/" + name(number), b"", 0)))
    admin.limit(b"a/", count * JOB_BYTES) if limited == "prefix" else admin.machine.set_quota(count * JOB_BYTES)
    return admin


def acknowledge(number, *writes):
    return transaction(Delete(*one(item(number))), Delete(*one(b"a/q/claims/" + name(number))), *writes)


def successor(number, size):
    return Put(b"a/r/items/%016x-fedc3210" % number, bytes(size))


CLAIM_BYTES = 256 + len(b"a/q/claims/" + name(0))


@pytest.mark.parametrize("limited", ["prefix", "store"])
def test_a_successor_may_be_larger_by_the_size_of_a_claim(limited):
    admin = claimed_in_a_full_quota(limited)
    assert is_rejected(admin.do(*acknowledge(0, successor(0, CLAIM_BYTES + 1))))
    assert admin.do(*acknowledge(0, successor(0, CLAIM_BYTES)))[0] == OK


@pytest.mark.parametrize("limited", ["prefix", "store"])
def test_errors_and_results_leave_the_reserve_alone(limited):
    admin = claimed_in_a_full_quota(limited)
    assert is_rejected(admin.do(*acknowledge(0, Put(item(9, b"+001"), b""), Put(record(0), bytes(81)))))
    assert is_rejected(admin.do(*acknowledge(0, Put(b"a/result", bytes(JOB_BYTES - 256 - 7)))))


@pytest.mark.parametrize("limited", ["prefix", "store"])
def test_successors_leave_half_of_the_reserve_to_locks(limited, monkeypatch):
    monkeypatch.setattr(quota, "reserve_bytes", lambda _: 3000)
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: 3000)
    admin = claimed_in_a_full_quota(limited, 8)
    results = [admin.do(*acknowledge(number, successor(number, 250))) for number in range(8)]
    assert list(map(is_rejected, results)) == [False] * 6 + [True] * 2
    assert admin.do(*transaction(Put(b"a/lock/7", b"", Grant(7, 9000))))[0] == OK


def lock(user, lease):
    return user.do(*transaction(Put(user.prefix + b"lock/%x" % lease, b"", Grant(lease, 9000))))


def test_an_owner_is_not_charged_for_its_prepaid_claims():
    admin = Admin(6)
    a = Application(admin, "a")
    a.do(Op.SET, item(0), b"")
    admin.machine.set_quota(admin.machine.store_bytes)
    admin.do(Op.GRANT, 99, 9000)  # an owner's charge is capped at the total use
    a.do(*transaction(Claim(b"a/q", Grant(7, 9000, True))))
    assert a.do(*acknowledge(0, successor(0, 1)))[0] == OK
    assert admin.machine.contents.reserve_used_by("a") == 1


def test_owners_beyond_their_shares_cannot_take_more(monkeypatch):
    """Once other data is deleted, the charges of two owners cover the same bytes."""
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", 20_000)
    admin = Admin(6)
    owners = [Application(admin, each) for each in "ab"]
    admin.do(Op.SET, b"filler", bytes(100_000))  # the owners' limits on leases follow the quota
    admin.do(Op.SET, b"other", bytes(20_000))
    for owner, number in product(owners, range(25)):
        owner.do(Op.SET, item(number, queue=owner.prefix + b"q"), b"")
    admin.machine.set_quota(admin.machine.store_bytes)
    for owner, _ in product(owners, range(25)):
        assert owner.do(*transaction(Claim(owner.prefix + b"q", Grant(0, 9000, True))))[0] == OK
    admin.do(Op.DELETE, b"other")
    assert is_rejected(lock(owners[0], 1000))


def test_the_claims_of_one_application_leave_the_shares_of_others_free(monkeypatch):
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", 20_000)
    admin = Admin(6)
    a, b = (Application(admin, each) for each in "ab")
    for number in range(50):
        a.do(Op.SET, item(number), b"")
    admin.machine.set_quota(admin.machine.store_bytes)
    for lease in range(1, 51):
        assert a.do(*transaction(Claim(b"a/q", Grant(lease, 9000, True))))[0] == OK
    assert admin.machine.contents.reserve_used > 20_000
    assert is_rejected(lock(a, 100))
    assert [lock(b, lease)[0] == OK for lease in range(101, 107)] == [True] * 4 + [False] * 2


def test_keys_without_a_job_pay_for_themselves_and_a_claim_then_takes_the_reserve():
    admin = Admin(6)
    admin.limit(b"a/", 3 * JOB_BYTES)
    admin.do(Op.SET, item(0), b"")
    results = [admin.do(Op.SET, record(number), bytes(80)) for number in range(1, 12)]
    assert [each[0] for each in results].count(OK) == 7 and is_rejected(results[-1])
    assert admin.do(*transaction(Claim(b"a/q", Grant(7, 9000, True))))[0] == OK
    assert admin.used()[b"a/"] > 3 * JOB_BYTES


@pytest.mark.parametrize("key", [b"a/q/items/42", b"items/" + name(1), item(1) + b"/x", item(1, b"+"), b"a/.errors/x"])
def test_other_keys_have_no_deposit(key):
    admin = Admin(6)
    admin.do(Op.SET, key, b"")
    assert admin.machine.store_bytes == 256 + len(key)


@pytest.mark.parametrize("raises_level", ["skip", "jump"])
def test_the_deposits_of_stored_jobs_are_an_excess_that_leaves_the_reserve_to_locks(raises_level):
    admin = Admin(5, quota_bytes=100_000)
    admin.limit(b"a/", 90_000)
    for number in range(300):
        assert admin.do(Op.SET, item(number), b"")[0] == OK
    assert admin.used() == {b"a/": 300 * 291}
    admin.reload()
    admin.skip(6) if raises_level == "skip" else admin.machine.jump(admin.machine.last_applied, 6)
    admin.reload()
    assert admin.used() == {b"a/": 300 * JOB_BYTES}
    assert is_rejected(admin.do(Op.SET, item(300), b""))
    assert admin.do(*transaction(Put(b"a/lock/7", b"", Grant(7, 9000))))[0] == OK
    assert_counters_match(admin.machine)


def test_deposits_add_to_an_earlier_excess():
    admin = Admin(5)
    admin.do(Op.SET, item(1), bytes(100_000))
    admin.limit(b"a/", 1000)
    admin.machine.set_quota(1000)
    admin.skip(6)
    assert admin.do(*transaction(Put(b"a/lock/7", b"", Grant(7, 9000))))[0] == OK
    assert admin.machine.contents.reserve_used == 768 + 272


@pytest.mark.parametrize("level", [5, 6])
def test_balances_survive_a_snapshot_that_has_the_keys_of_a_job_in_different_chunks(level):
    admin = Admin(level)
    for prefix in (b"a/", b"b/q/.errors/", b"b/q/items/"):
        admin.limit(prefix, 10**6)
    for queue, number in product((b"a/q", b"b/q"), range(20)):
        admin.do(*transaction(Put(item(number, queue=queue), b""), Put(record(number, queue), bytes(80))))
    loaded = restored(chunks_of(admin.machine, max_bytes=500))
    assert (loaded.store_bytes, loaded.usage) == (admin.machine.store_bytes, admin.machine.usage)
    assert_counters_match(loaded)


def test_a_claim_grants_a_lease_only_with_a_job_and_only_one_that_ends_with_it():
    admin = Admin(6)
    assert admin.do(*transaction(Claim(b"a/q", Grant(7, 9000, True))))[0] == OK
    assert admin.machine.lease_count == 0
    for user, auto_revoke in ((admin, False), (Admin(5), True)):
        command = transaction(Claim(b"a/q", Grant(7, 9000, auto_revoke)))
        _, (result,) = user.raw(pack_batch(user.session, 2, 1, [command]))
        assert decode_result(result) == (ResultCode.BAD_COMMAND, INVALID_CLAIM)


def ends_of(admin):
    store = admin.machine.contents
    return {key: lease.expires_ms for at, lease in store.leases.by_id.items() for key in store.leases.keys_of(at).keys}


@pytest.mark.parametrize("ttl_ms", [1000, 1023, 1024, 60_000, 86_400_000, 8_000_000_000_000])
def test_shared_leases_are_few_never_early_and_at_most_a_sixteenth_late(ttl_ms):
    admin, due = Admin(6), {}
    for number in range(200):
        admin.time_ms += 3
        due[key := b"k%d" % number] = admin.time_ms + ttl_ms
        assert admin.do(*transaction(Put(key, b"", shared(ttl_ms))))[0] == OK
    ends = ends_of(admin)
    assert ends[b"k0"] == due[b"k0"]
    assert all(0 <= ends[key] - due[key] <= max(512, ttl_ms / 16) for key in due)
    assert admin.machine.lease_count <= 6
    admin.reload()


def test_the_longest_ttl_shares_leases_too():
    admin = Admin(6)
    for number in range(200):
        admin.time_ms += 3
        assert admin.do(*transaction(Put(b"k%d" % number, b"", shared(grants.MAX_TTL_MS))))[0] == OK
    assert admin.machine.lease_count == 2
    assert min(ends_of(admin).values()) > grants.MAX_TTL_MS * 0.93
    admin.reload()


def test_a_shared_lease_belongs_to_one_owner_and_is_not_shared_after_a_renewal():
    admin = Admin(6)
    apps = [Application(admin, each) for each in "ab"]
    for app in apps:
        for key in (b"1", b"2", b"3"):
            app.write(Put(app.prefix + key, b"", shared(60_000)))
    leases = admin.machine.contents.leases.by_id
    assert sorted(each.owner for each in leases.values()) == ["a", "a", "b", "b"]
    due_ms = ends_of(admin)[b"a/3"]
    admin.time_ms += 100
    admin.do(Op.RENEW, tuple(leases))
    apps[0].write(Put(b"a/4", b"", shared(59_900)))
    assert ends_of(admin)[b"a/4"] == due_ms


def test_level_5_grants_a_lease_for_each_shared_put():
    admin = Admin(5)
    for key in (b"1", b"2", b"3"):
        admin.do(*transaction(Put(key, b"", shared(60_000))))
    assert (admin.machine.lease_count, set(ends_of(admin).values())) == (3, {admin.time_ms + 60_000})
