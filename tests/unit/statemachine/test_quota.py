"""The storage quota, its reserve, and the limits on leases and cached results."""

from random import Random

import pytest

from tests.unit.statemachine.driver import User, chunks_of, one, restored
from tests.unit.statemachine.recount import assert_counters_match
from zraft.messages import Entry, EntryKind
from zraft.protocol.codec import Op, ResultCode, decode_result, pack_batch
from zraft.protocol.txn_schema import Delete, Put, Transaction, fields_of_transaction
from zraft.raft import Address, Membership
from zraft.sim.checks.reference import Reference
from zraft.statemachine import quota

QUOTA, RESERVE = 10_000, 8_000
FULL = (
    ResultCode.BAD_COMMAND,
    "quota exceeded: the store is limited to 10000 bytes: delete keys, or raise `quota_bytes`",
)


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch):
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", RESERVE)


def filled(size=QUOTA, quota_bytes=QUOTA):
    user = User(level=3)
    user.do(Op.SET, b"a", bytes(size - 257))
    user.machine.set_quota(quota_bytes)
    assert user.machine.store_bytes == size
    return user


def reload(user):
    before, user.machine = user.machine, restored(chunks_of(user.machine))
    assert (user.machine.state_hash, user.machine.store_bytes) == (before.state_hash, before.store_bytes)
    assert user.machine._sessions.cached_bytes == before._sessions.cached_bytes


def lock(user):
    code, lease, *_ = user.do(Op.GRANT, 0, 60_000)
    return code == 0 and user.transact([], (Put(b"lock/%x" % lease, b"", lease),))[0] == 0


def set_with_ttl(user, key, *options):
    granted = user.do(Op.GRANT, 0, 60_000, *options)
    return granted if granted[0] else user.transact([], (Put(key, b"", granted[1]),))


def test_only_growth_is_rejected_and_writes_resume_after_a_delete():
    user = filled()
    value = user.values()[b"a"]
    assert user.do(Op.SET, b"b", b"") == user.do(Op.CAS, b"a", value, value + b"x") == FULL
    assert user.transact([], (Delete(*one(b"a")), Put(b"bb", value))) == FULL
    assert (user.values(), user.machine.revision) == ({b"a": value}, 1)
    assert user.do(Op.SET, b"a", value) == (0, 2)
    assert user.transact([], (Put(b"b", value), Delete(*one(b"a"))))[0] == 0
    user.do(Op.DELETE, b"b")
    assert user.machine.store_bytes == 0
    assert user.do(Op.SET, b"c", value)[0] == 0


def test_a_batch_is_applied_up_to_the_quota_and_a_retry_gets_the_same_results():
    user = filled(QUOTA - 600)
    batch = pack_batch(user.session, 2, 1, [(Op.SET, key, b"") for key in (b"b", b"c", b"d")])
    results = user.raw(batch)[1]
    assert list(map(decode_result, results)) == [(0, 2), (0, 3), FULL]
    user.command(user.open(), 1, 0, Op.DELETE, b"a")
    assert user.raw(batch)[1] == results


@pytest.mark.parametrize("size", [QUOTA, 20 * QUOTA])
def test_locks_get_a_bounded_reserve_even_in_an_overfull_store(size):
    user = filled(size)
    reload(user)
    assert [lock(user) for _ in range(9)] == [True] * 7 + [False] * 2
    user.do(Op.SET, b"a", bytes(QUOTA - 257))
    assert sum(lock(user) for _ in range(50)) <= 7
    user.time_ms += 60_000
    user.skip()
    assert lock(user), "the expired locks have freed the reserve"


@pytest.mark.parametrize("key", [b"new", b"existing"])
@pytest.mark.parametrize("options", [(), (True,)], ids=["released client", "current client"])
def test_writes_with_a_ttl_leave_the_reserve_to_locks(key, options):
    user = filled(QUOTA - 1040)
    assert set_with_ttl(user, b"existing", *options)[0] == 0
    results = [set_with_ttl(user, key, *options) for _ in range(50)]
    assert (FULL not in results) == bool(options and key == b"existing")
    assert all(lock(user) for _ in range(5))


@pytest.mark.parametrize("options", [(), (True,)])
def test_the_lease_limit_has_a_reserve_for_locks(monkeypatch, options):
    monkeypatch.setattr(quota, "MAX_LEASES", 10)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 4)
    user = filled(quota_bytes=1 << 30)
    results = [set_with_ttl(user, b"%d" % number, *options) for number in range(30)]
    assert [result[0] == 0 for result in results] == [True] * 10 + [False] * 20
    assert results[-1][1] == "quota exceeded: the store is limited to 10 leases: let keys share a lease"
    assert [lock(user) for _ in range(5)] == [True] * 4 + [False]
    assert user.transact([], (Put(b"no lease", b""),))[0] == 0
    user.time_ms += 60_000
    user.skip()
    assert set_with_ttl(user, b"later", *options)[0] == 0 and lock(user)


def test_a_full_result_cache_evicts_the_oldest_large_sessions(monkeypatch):
    monkeypatch.setattr(quota, "MIN_RESULT_CACHE_BYTES", 5 * QUOTA)
    user = filled()
    rewrite = (Op.TRANSACTION, *fields_of_transaction(Transaction((), (Put(b"a", None, 0, True),), ())))
    sessions = [user.open() for _ in range(12)]
    for session in sessions:
        result = user.command(session, 1, 0, *rewrite)
        reload(user)
        assert user.machine._sessions.cached_bytes <= 5 * QUOTA
    assert user.command(sessions[0], 1, 0, *rewrite) == (ResultCode.SESSION_UNKNOWN,)
    assert user.command(sessions[-1], 1, 0, *rewrite) == result
    assert user.do(Op.DELETE, b"a") == (0, True, 14)


def random_command(rng):
    lease, key, value = rng.randint(1, 16), b"k%d" % rng.randrange(9), bytes(rng.choice([0, 0, 900, 5000]))
    put = Put(rng.choice([key, b"lock/%x" % lease, b"q/claims/" + key]), value, lease)
    operations = rng.sample([put, Put(b"x" + key, value), Delete(b"y", b"z")], rng.choice([1, 1, 2]))
    frequent = [
        (Op.TRANSACTION, *fields_of_transaction(Transaction((), tuple(operations), ()))),
        (Op.GRANT, lease, 20_000, rng.random() < 0.3),
        (Op.SET, rng.choice([b"", b"y"]) + key, value),
    ]
    return rng.choice([*frequent * 4, (Op.DELETE, b"x" + key), (Op.REVOKE, lease)])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_machine_agrees_with_the_reference_model_and_with_its_snapshots(seed):
    rng, user, reference = Random(seed), User(level=3), Reference()
    members = Membership(1, {"n1": Address("", "")}, level=3)
    reference.take(1, Entry(1, 0, EntryKind.CONFIG, members.encode()))
    reference.take(2, Entry(1, 0, EntryKind.COMMAND, user.entries[-1][1]))
    rejections = 0
    for step in range(400):
        user.time_ms += 300
        if step % 100:
            commands = [random_command(rng) for _ in range(rng.randint(1, 3))]
            kind, data = EntryKind.COMMAND, pack_batch(user.session, 3 * step, step // 5 * 14, commands)
            rejections += sum(b"quota exceeded" in result for result in user.raw(data)[1])
        else:
            members = members._replace(quotas={"n1": rng.randint(3_000, 30_000)})
            kind, data = EntryKind.CONFIG, members.encode()
            user.skip()
            user.machine.set_quota(members.quota_bytes)
        reference.take(user.machine.last_applied, Entry(1, user.time_ms, kind, data))
        assert (user.machine.revision, user.machine.lease_count) == (reference.revision_at[-1], len(reference.leases))
        assert_counters_match(user.machine)
        if step % 40 == 3:
            reload(user)
    assert rejections > 20
