"""The limits on one application at feature level 4: prefix quotas, and an owner's share of leases and reserve."""

from random import Random

import pytest

from tests.sampling import sampled
from tests.unit.statemachine.driver import chunks_of, drain, one, restored
from tests.unit.statemachine.recount import assert_counters_match
from tests.unit.statemachine.tenants import Admin, Application, transaction
from zraft.messages import Entry, EntryKind
from zraft.protocol.codec import (
    Op,
    Query,
    ResultCode,
    decode_chunk,
    decode_result,
    encode_chunk,
    encode_command,
    encode_query,
    pack_batch,
)
from zraft.protocol.quotas import QUOTA_HEADER, encode_quota_entry
from zraft.protocol.txn_schema import Claim, Delete, Grant, Increment, Put
from zraft.raft import Address, Membership
from zraft.sim.checks.reference import Reference
from zraft.statemachine import prefix_quotas, quota
from zraft.statemachine.snapshot_decoder import SnapshotError
from zraft.statemachine.snapshot_encoder import QUOTAS, SHARES
from zraft.statemachine.work import finish

RESERVE = 40_000
PREFIX_RESERVE = 3_000
ONE_LOCK = 768 + 264 + len(b"a/lock/1234")


@pytest.fixture(autouse=True)
def small_reserves(monkeypatch):
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", RESERVE)
    monkeypatch.setattr(quota, "MIN_PREFIX_RESERVE_BYTES", PREFIX_RESERVE)


def count_until_rejected(act):
    return next(count for count in range(1000) if not act())


def full(prefix, limit_bytes):
    text = f"quota exceeded: the prefix '{prefix}' is limited to {limit_bytes} bytes: delete some of its keys, "
    return ResultCode.BAD_COMMAND, text + "or raise the limit with `zraft-cli quota set`"


def test_every_kind_of_write_is_limited_under_the_prefix_and_nowhere_else():
    admin = Admin()
    admin.limit(b"a/", 260)
    assert admin.do(Op.SET, b"a/k", b"9")[0] == 0
    writes = [(Op.SET, b"a/k", b"10"), (Op.CAS, b"a/k", b"9", b"10"), transaction(Increment(b"a/k", 1))]
    writes.append(transaction(Put(b"b", b""), Put(b"a/", b"")))
    assert [admin.do(*write) for write in writes] == [full("a/", 260)] * 4
    assert admin.values() == {b"a/k": b"9"}
    assert [admin.do(Op.SET, key, bytes(999))[0] for key in (b"", b"a", b"a0", b"b/")] == [0] * 4
    assert admin.limit(b"a/", None) == (0, True)
    assert admin.limit(b"a/", None) == (0, False)
    assert admin.do(*writes[0])[0] == 0


@pytest.mark.parametrize("other", [b"b/", b"c/"], ids=["with a quota", "without"])
@pytest.mark.parametrize("change", ["delete", "lock", "claim"])
def test_changes_elsewhere_make_no_room(other, change):
    admin = Admin()
    admin.limit(b"a/", 100), admin.limit(b"b/", 5000)
    admin.do(Op.SET, other + b"q/items/1", bytes(999)), admin.do(Op.GRANT, 1, 60_000)
    operation = {
        "delete": Delete(*one(other + b"q/items/1")),
        "lock": Put(other + b"lock/1", bytes(999), 1),
        "claim": Put(other + b"q/claims/1", bytes(999), 1),
    }[change]
    assert admin.do(*transaction(operation, Put(b"a/k", b""))) == full("a/", 100)
    assert admin.do(*transaction(operation))[0] == 0


def test_batches_and_groups_of_sets_stop_at_the_quota():
    admin = Admin()
    admin.limit(b"a/", 600), admin.limit(b"b/", 600)
    batch = pack_batch(admin.session, 1, 0, [(Op.SET, key, b"") for key in (b"a/1", b"a/2", b"a/3", b"c")])
    assert list(map(decode_result, admin.raw(batch)[1])) == [(0, 1), (0, 2), full("a/", 600), (0, 3)]
    group = [encode_command(admin.open(), 1, 0, Op.SET, b"b/%d" % number, b"") for number in range(3)]
    assert list(map(decode_result, admin.machine.apply_all(0, group))) == [(0, 4), (0, 5), full("b/", 600)]
    assert admin.used() == {b"a/": 518, b"b/": 518}
    assert admin.machine.over_quota == {full("a/", 600)[1]: 1, full("b/", 600)[1]: 1}


@pytest.mark.parametrize("prefix", [b"b", b"b/c/d", b"a/x", b"c"])
def test_overlapping_prefixes_are_rejected(prefix):
    admin = Admin()
    assert [admin.limit(each, 9)[0] for each in (b"a/", b"b/c", b"b/d", b"c\xff", b"a/")] == [0] * 5
    code, text = admin.limit(prefix, 9)
    assert (code, "overlaps" in text, len(admin.used())) == (ResultCode.BAD_COMMAND, True, 4)


def test_the_number_of_quotas_is_limited_and_all_fit_into_a_snapshot():
    admin = Admin()
    assert [admin.limit(b"%04d" % number, 9)[0] == 0 for number in range(1001)] == [True] * 1000 + [False]
    admin.reload()
    assert (len(admin.used()), len(admin.machine.usage["prefix_quotas"])) == (1000, 32)
    assert [admin.limit(*change)[0] for change in [(b"0007", 11), (b"0007", None), (b"1000", 9)]] == [0, 0, 0]


@pytest.mark.parametrize("body", [b"", b"\x92\xc4\x00\x01", b"\x92\xc4\x01a\x00", b"\x92\xa1a\x01", b"\x01"])
def test_a_malformed_entry_changes_nothing(body):
    admin = Admin()
    assert (admin.raw(QUOTA_HEADER + body)[0], admin.used()) == (ResultCode.BAD_COMMAND, {})


def test_below_level_4_the_entry_has_the_effect_that_it_has_on_older_versions():
    admin, older = Admin(level=3), Admin(level=3)
    assert "finalize-upgrade" in admin.limit(b"a/", 9)[1]
    older.raw(b"\xc1" * len(admin.entries[-1][1]))
    assert chunks_of(admin.machine) == chunks_of(older.machine)


def test_a_prefix_above_its_quota_can_shrink_lock_and_drain_within_its_reserve():
    admin = Admin()
    app = Application(admin, "a")
    app.write(*[Put(b"a/q/items/%d" % number, bytes(5000)) for number in range(9)])
    admin.limit(b"a/", 1000)
    assert app.do(Op.SET, b"a/q/items/0", bytes(4999))[0] == 0
    assert app.do(Op.SET, b"a/q/items/0", bytes(5000)) == full("a/", 1000)
    lease = app.grant()
    assert app.write(Put(b"a/q/claims/9", b"", lease)) == full("a/", 1000)
    for name in (b"0", b"1", b"2"):
        assert app.write(Put(b"a/q/claims/" + name, b"", lease), Put(b"a/q/items/" + name, None, None))[0] == 0
        assert app.write(Delete(*one(b"a/q/claims/" + name)), Delete(*one(b"a/q/items/" + name)))[0] == 0
    admin.reload()
    assert count_until_rejected(app.lock) == PREFIX_RESERVE // (ONE_LOCK - 768)
    admin.limit(b"a/", 1000)
    assert not app.lock()
    admin.time_ms += 60_000
    admin.skip()
    assert app.lock(), "the expired locks have freed the reserve"


def test_delays_leave_half_of_the_reserve_of_a_prefix_to_claims():
    admin = Admin()
    app = Application(admin, "a")
    app.write(*[Put(b"a/q/items/%d" % number, b"") for number in range(10)])
    admin.limit(b"a/", 1)
    delays = [app.write(Put(b"a/q/claims/%d" % number, b"", app.grant(True)))[0] == 0 for number in range(9)]
    assert (delays, admin.machine.lease_count) == ([True] * 5 + [False] * 4, 5)
    assert app.write(Put(b"a/q/claims/9", b"", app.grant()))[0] == 0


@pytest.mark.parametrize("auto_revoke", [False, True], ids=["released client", "current client"])
def test_rejected_writes_with_a_ttl_leave_leases_for_locks(auto_revoke):
    admin = Admin(quota_bytes=4 * 16 * 768)
    app = Application(admin, "a")
    admin.limit(b"a/", 1)
    assert [app.write(Put(b"a/k", b"", app.grant(auto_revoke))) for _ in range(30)] == [full("a/", 1)] * 30
    assert admin.machine.lease_count == (0 if auto_revoke else 8)
    assert app.lock()


@pytest.mark.slow
def test_existing_keys_are_counted_in_parts_while_they_change(monkeypatch):
    monkeypatch.setattr(prefix_quotas, "COUNTED_BY_QUOTA_ENTRY", 10)
    monkeypatch.setattr(prefix_quotas, "COUNTED_BY_WRITE", 1)
    admin, rng = Admin(), Random(1)
    admin.do(*transaction(*[Put(b"a/%02d" % number, b"") for number in range(0, 100, 2)], Put(b"b", b"")))
    assert admin.limit(b"a/", 1 << 20) == (0, (b"a/", 1 << 20, 10 * 260, False))
    assert admin.limit(b"a/", 1 << 20) == (0, (b"a/", 1 << 20, 20 * 260, False))
    group = [encode_command(admin.open(), 1, 0, Op.SET, b"b", b"") for _ in range(3)]
    admin.machine.apply_all(0, group)
    assert admin.used() == {b"a/": 23 * 260}
    for _ in range(90):
        key = b"a/%02d" % rng.randrange(100)
        admin.do(*rng.choice([(Op.SET, key, bytes(rng.randrange(99))), (Op.DELETE, key)]))
        admin.reload()
    assert admin.query(Query.QUOTAS)[1] == ((b"a/", 1 << 20, admin.query(Query.USAGE, b"a/", 0)[2], True),)


@pytest.mark.parametrize(("level", "admitted"), [(3, True), (4, False)])
def test_only_the_claim_of_an_existing_item_uses_the_reserve(level, admitted):
    admin = Admin(level, 100_000)
    app = Application(admin, "a")
    lease = app.grant()
    app.do(Op.SET, b"a/claims/q/items/1", b"")
    admin.fill()
    assert (app.write(Put(b"a/claims/1", b"", lease))[0] == 0) == admitted
    assert app.write(Put(b"a/claims/q/claims/1", b"", lease))[0] == 0


def test_an_owner_gets_a_quarter_of_the_leases_and_keeps_some_for_locks():
    admin = Admin(quota_bytes=4 * 16 * 768)
    leaky, other = Application(admin, "a"), Application(admin, "b")
    assert count_until_rejected(lambda: leaky.grant(True)) == 14
    admin.reload()
    batch = pack_batch(leaky.session, 99, 0, [(Op.GRANT, 0, 1000)] * 3)
    *granted, (_, text) = map(decode_result, admin.raw(leaky.header + batch)[1])
    assert [code for code, *_ in granted] == [0, 0]
    assert text == "quota exceeded: a is limited to 16 leases: revoke unused ones, or let keys share a lease"
    assert other.lock()
    assert [admin.do(Op.GRANT, 0, 60_000)[0] for _ in range(30)] == [0] * 30
    admin.time_ms += 1000
    admin.skip()
    assert count_until_rejected(leaky.grant) == 2


def test_an_owner_gets_a_quarter_of_the_leases_above_the_limit(monkeypatch):
    monkeypatch.setattr(quota, "MAX_LEASES", 40)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 12)
    admin = Admin(quota_bytes=1 << 30)
    [admin.do(Op.GRANT, 0, 60_000) for _ in range(40)]
    assert [count_until_rejected(Application(admin, name).lock) for name in "ab"] == [3, 3]


def test_leases_from_before_the_upgrade_count():
    admin = Admin(level=3, quota_bytes=4 * 16 * 768)
    app = Application(admin, "a")
    leases = [app.grant() for _ in range(17)]
    admin.skip(4)
    assert all(leases)
    app.do(Op.REVOKE, leases[0])
    assert not app.grant()
    app.do(Op.REVOKE, leases[1])
    assert app.grant()


@pytest.mark.parametrize("end", ["expiry", "administrator", "owner"])
def test_an_owner_gets_a_quarter_of_the_reserve_and_gets_it_back(end):
    admin = Admin(quota_bytes=300_000)
    first, second = Application(admin, "a"), Application(admin, "b")
    assert all(first.lock(ttl_ms=600_000) for _ in range(20))  # these are within the quota
    admin.fill()
    leases = [first.lock() for _ in range(RESERVE // 4 // ONE_LOCK)]
    admin.reload()
    assert all(leases)
    assert "and a has used its share of the reserve" in first.do(Op.GRANT, 0, 1000)[1]
    assert count_until_rejected(lambda: second.lock(ttl_ms=600_000)) == len(leases)
    if end == "expiry":
        admin.time_ms += 60_000
        admin.skip()
    else:
        [(admin if end == "administrator" else first).do(Op.REVOKE, lease) for lease in leases]
    assert count_until_rejected(first.lock) == len(leases)
    admin.do(Op.DELETE, b"z")
    assert admin.machine._store.reserve_bases == {}


def test_turning_locks_into_data_does_not_renew_the_share():
    admin = Admin(quota_bytes=300_000)
    app = Application(admin, "a")
    admin.fill()
    lease = app.grant()
    key = b"a/%%03d/%x" % lease
    for number in range(20):
        app.write(Put(key % number, bytes(3000), lease))
        app.do(Op.SET, key % number, bytes(3000))
    assert 300_000 + RESERVE // 8 < admin.machine.store_bytes <= 300_000 + RESERVE // 4


@pytest.mark.parametrize(("leases", "remedy"), [(0, "delete keys"), (9, "revoke leases")])
def test_the_rejection_of_a_full_store_names_the_cause(leases, remedy):
    admin = Admin(quota_bytes=10_000)
    [admin.do(Op.GRANT, 0, 60_000) for _ in range(leases)]
    admin.fill()
    assert admin.do(Op.SET, b"k", b"")[1] == (
        f"quota exceeded: the store is limited to 10000 bytes: {remedy}, or raise `quota_bytes`; "
        "`zraft-cli usage` shows what takes the space"
    )


def test_a_snapshot_has_the_quotas_as_they_were_when_it_began():
    admin = Admin()
    admin.limit(b"a/", 999), admin.do(Op.SET, b"a/1", b"")
    frozen = admin.machine.freeze()
    admin.do(Op.SET, b"a/2", b""), admin.limit(b"b/", 9)
    admin.machine = restored(drain(frozen))
    assert admin.used() == {b"a/": 259}


@pytest.mark.parametrize(
    ("kind", "rows"),
    [
        (QUOTAS, [(b"a/", 998, 0, 0, None)]),  # valid, but not what the state hash covers
        (QUOTAS, [(b"a/", 999, 0, 0, None)] * 2),
        (QUOTAS, [(b"a/", None, 0, 0, None)]),
        (QUOTAS, [(b"a/", 999, "0", 0, None)]),
        (QUOTAS, [(b"a/", 999, 0, 0, 7)]),
        (QUOTAS, [7]),
        (SHARES, [("a", b"")]),
        (SHARES, [(7, 7)]),
    ],
)
def test_a_snapshot_with_damaged_quotas_is_rejected(kind, rows):
    admin = Admin()
    admin.limit(b"a/", 999)
    chunks = [
        encode_chunk(kind, rows) if decode_chunk(each)[0] == QUOTAS else each for each in chunks_of(admin.machine)
    ]
    with pytest.raises(SnapshotError):
        restored(chunks)


def test_usage_groups_keys_by_their_next_segment():
    admin = Admin()
    keys = {b"/r/pods/1": 90, b"/r/x": 0, b"a": 0, b"a/1": 5, b"a/b/1": 0, b"a/b/2": 0, b"a0/1": 0, b"top": 0}
    admin.do(*transaction(*[Put(key, bytes(size)) for key, size in keys.items()]))
    groups = ((b"a/", 3, 786), (b"/r/", 2, 615), (b"a0/", 1, 260))
    assert admin.query(Query.USAGE, b"", 9)[1:4] == (8, admin.machine.store_bytes, groups)
    assert admin.query(Query.USAGE, b"", 2)[3] == groups[:2]
    assert admin.query(Query.USAGE, b"a/", 9)[1:4] == (3, 786, ((b"a/b/", 2, 522),))


def test_usage_is_measured_in_steps_at_one_revision():
    admin = Admin()
    admin.do(*transaction(*[Put(b"%d/%d" % divmod(number, 10), b"") for number in range(50)]))
    expected = admin.query(Query.USAGE, b"", 9)
    work = admin.machine.start_query(encode_query(Query.USAGE, b"", 9), step=3)
    for step in range(17):
        next(work)
        admin.do(Op.DELETE, b"4/%d" % step), admin.do(Op.SET, b"3/new%d" % step, b"")
    assert decode_result(finish(work)) == expected


def test_a_restricted_client_learns_nothing_about_other_applications():
    admin = Admin()
    app, other = Application(admin, "a"), Application(admin, "secret")
    admin.limit(b"a/", 9999), admin.limit(b"secret/", 9999)
    own, foreign = app.lock(), other.lock()
    assert app.query(Query.USAGE, b"", 9)[1:5] == (1, 274, ((b"a/", 1, 274),), (("a", 1, 768),))
    assert app.query(Query.QUOTAS)[1] == ((b"a/", 9999, 274, True),)
    assert (app.query(Query.LEASES, None, 9)[4], app.query(Query.LEASE, own)[5]) == (("a",), "a")
    admin.do(*transaction(Delete(b"secret/", b"secret0"), Put(b"a/shared", b"", foreign)))
    assert (app.query(Query.LEASE, foreign)[5], admin.query(Query.LEASE, foreign)[5]) == ("", "secret")
    assert admin.query(Query.LEASES, None, 9)[4] == ("a", "secret")
    assert admin.query(Query.LEASES, None, 9, "secret")[4] == ("secret",)


def random_job_operation(rng, queue, item, lease):
    record, shared = queue + b"/.errors/0123abcd-" + item[:16], Grant(0, rng.choice([9_000, 20_000]), True, "shared")
    return rng.choice(
        [
            Put(queue + b"/items/" + item + rng.choice([b"", b"+001"]), b""),
            Put(queue + b"/claims/" + item, b"delayed", shared),
            Put(queue + b"/.results/" + item, b"", shared),
            Put(record, bytes(rng.choice([50, 80, 300]))),
            Claim(queue, rng.choice([lease, Grant(lease, 20_000, True)])),
            Delete(queue + b"/items/", queue + b"/items0"),
        ]
    )


def random_command(rng, name, level=4):
    prefix, other = [name.encode() + b"/"] * 2 if name else rng.choices([b"a/", b"b/", b"c/"], k=2)
    lease = rng.randint(1, 9) + 9 * "_ab".index(name or "_")
    item, value = b"%d" % rng.randrange(5), bytes(rng.choice([0, 0, 900, 2500]))
    if level >= 6:
        item = b"%016x-0123abcd" % int(item)
        if rng.random() < 0.3:
            return transaction(random_job_operation(rng, prefix + rng.choice([b"q", b"q/dead"]), item, lease))
    put = Put(prefix + rng.choice([b"k" + item, b"l%s/%x" % (item, lease), b"q/claims/" + item]), value, lease)
    if level >= 5 and rng.random() < 0.5:
        put = put._replace(lease=Grant(rng.choice([0, lease]), 20_000, rng.random() < 0.5))
    others = [
        Put(other + b"q/items/" + item, value),
        Delete(other + b"y", other + b"z"),
        Increment(other + b"n", 7),
    ]
    frequent = [
        *[transaction(*rng.sample([put, rng.choice(others)], rng.choice([1, 1, 2])))] * 2,
        (Op.GRANT, lease, 20_000, rng.random() < 0.3),
        (Op.SET, prefix + rng.choice([b"k", b"y"]) + item, value),
    ]
    rare = [(Op.DELETE, prefix + b"q/items/" + item), (Op.REVOKE, lease), (Op.RENEW, (lease,))]
    return rng.choice(frequent * 4 + rare)


@pytest.mark.parametrize("seed", range(3))
def test_counters_stay_exact_while_quotas_change_before_their_keys_are_counted(seed, monkeypatch):
    monkeypatch.setattr(prefix_quotas, "COUNTED_BY_QUOTA_ENTRY", 1)
    monkeypatch.setattr(prefix_quotas, "COUNTED_BY_WRITE", 1)
    rng, admin, incomplete = Random(seed), Admin(level := 6 - seed), 0
    for step in range(300):
        admin.time_ms += 200
        if rng.random() < 0.3:
            incomplete += not all(is_complete for *_, is_complete in admin.query(Query.QUOTAS)[1])
            admin.limit(rng.choice([b"a/", b"a/q/", b"b/", b"c/"]), rng.choice([None, 4_000, 15_000]))
        else:
            admin.do(*random_command(rng, "", level))
        if step % 50 == 49:
            admin.reload()
        assert_counters_match(admin.machine)
    assert incomplete > 10


@pytest.mark.sample(3)
@pytest.mark.slow
@pytest.mark.parametrize(("seed", "level"), sampled(enumerate([4, 4, 4, 4, 5, 5, 5, *[6] * 8]), every=4))
def test_the_machine_agrees_with_the_reference_model_and_with_its_snapshots(seed, level, monkeypatch):
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", 12_000)
    rng, admin, reference = Random(seed), Admin(level=3), Reference()
    clients = {"": (b"", admin.session)} | {
        name: (app.header, app.session) for name in "ab" for app in [Application(admin, name)]
    }
    members = Membership(1, {"n1": Address("", "")}, level=3)
    reference.take(1, Entry(1, 0, EntryKind.CONFIG, members.encode()))
    for index, (_, data) in enumerate(admin.entries[1:], start=2):
        reference.take(index, Entry(1, 0, EntryKind.COMMAND, data))
    rejections = set()
    for step in range(700):
        admin.time_ms += 200
        kind, name = EntryKind.COMMAND, rng.choice(["", "a", "a", "b"])
        if step % 100 == 0:
            members = members._replace(
                quotas={"n1": rng.randint(15_000, 50_000)}, level=min(level, 5 + (step > 100)) if step else 3
            )
            kind, data = EntryKind.CONFIG, members.encode()
            admin.skip(members.level)
            admin.machine.set_quota(members.quota_bytes)
        elif step % 30 == 0:
            data = encode_quota_entry(rng.choice([b"a/", b"a/q/", b"b/"]), rng.choice([None, 4_000, 15_000]))
            admin.raw(data)
        else:
            header, session = clients[name]
            commands = [random_command(rng, name, level) for _ in range(rng.randint(1, 3))]
            data = header + pack_batch(session, 3 * step, 3 * step - 1, commands)
            admin.raw(data)
            rejections.update(text.split()[3] for text in admin.machine.over_quota)
        reference.take(admin.machine.last_applied, Entry(1, admin.time_ms, kind, data))
        assert (admin.machine.revision, admin.machine.lease_count) == (reference.revision_at[-1], len(reference.leases))
        assert_counters_match(admin.machine)
        if step % 50 == 3:
            admin.reload()
    assert rejections >= {"store", "prefix"}
