"""Ownership, changing permissions and the safety rule permissions-follow-the-log.

tests/permitted_requests.py has the table of all requests.
"""

from itertools import combinations_with_replacement, product
from random import Random

import msgpack
import pytest

from tests.sampling import sampled
from tests.unit.statemachine.driver import Driver, chunks_of, restored
from zraft.messages import Entry, EntryKind
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query, pack_batch
from zraft.protocol.permissions import MARKER, Denied, KeySpace, Permissions
from zraft.sim.checks.reference import Reference
from zraft.statemachine import sessions
from zraft.statemachine.authorization import authorize_command, authorize_query

APP = Permissions("app", (b"a/", b"b/"), ()).header
NARROWED = Permissions("app", (b"a/",), ()).header
OTHER = Permissions("other", (b"b/",), ()).header
OPEN = encode_command(0, 0, 0, Op.OPEN_SESSION)


class Tenant:
    def __init__(self, driver, header):
        self.driver, self.header, self.number = driver, header, 0
        _, self.session = driver.raw(header + OPEN)

    def do(self, *command):
        self.number += 1
        return self.driver.raw(self.header + encode_command(self.session, self.number, 0, *command))


def put(key, lease):
    return Op.TRANSACTION, (), ((1, key, b"v", lease),), ()


def test_a_retry_keeps_its_result_when_permissions_change():
    app = Tenant(Driver(3), APP)
    applied = app.do(Op.SET, b"b/k", b"1")
    app.header, app.number = NARROWED, 0
    assert app.do(Op.SET, b"b/k", b"1") == applied == (0, 1)
    denied = (ResultCode.BAD_COMMAND, "permission denied: app needs write permission for the key 'b/k'")
    assert app.do(Op.SET, b"b/k", b"2") == denied
    app.header, app.number = APP, 1
    assert app.do(Op.SET, b"b/k", b"2") == denied


def test_a_lease_in_a_withdrawn_prefix_expires_alone():
    app = Tenant(Driver(3), APP)
    for lease, key in ((1, b"a/lock"), (2, b"b/lock")):
        app.do(Op.GRANT, lease, 1000)
        app.do(*put(key, lease))
    assert app.do(Op.RENEW, (1, 2))[1] == (1000, 1000)
    app.header = NARROWED
    assert app.do(Op.RENEW, (1, 2))[1] == (1000, 0)
    assert app.do(Op.REVOKE, 2)[1] == "permission denied: app needs write permission for all keys of lease 2"


@pytest.mark.parametrize("level", [1, 2])
def test_below_level_3_a_header_has_the_effect_of_a_malformed_entry(level):
    driver, released = Driver(level), Driver(level)
    assert "finalize-upgrade" in driver.raw(APP + OPEN)[1]
    assert "finalize-upgrade" in decode_result(driver.machine.query(APP + encode_query(Query.GET, b"a/k")))[1]
    released.raw(b"\xc1")
    assert driver.machine.state_hash == released.machine.state_hash


def test_malformed_headers_are_rejected():
    for data in (*[APP[:end] for end in range(len(APP))], MARKER + OPEN, APP + OTHER + OPEN):
        assert Driver(3).raw(data)[0] == ResultCode.BAD_COMMAND


def test_the_state_hash_covers_owners():
    with_session, with_lease = set(), set()
    for header in (b"", APP, OTHER):
        tenant = Tenant(Driver(3), header)
        with_session.add(tenant.driver.machine.state_hash)
        tenant.do(Op.GRANT, 1, 1000)
        tenant.do(Op.CLOSE_SESSION)
        with_lease.add(tenant.driver.machine.state_hash)
    assert len(with_session) == len(with_lease) == 3


def test_a_flood_of_sessions_evicts_only_its_owner(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 8)
    driver = Driver(3)
    others = [Tenant(driver, b""), Tenant(driver, OTHER)]
    for _ in range(20):
        Tenant(driver, APP)
    driver.machine = restored(chunks_of(driver.machine))
    others.append(Tenant(driver, b""))
    assert [each.do(Op.SET, b"b/k", b"")[0] for each in others] == [0, 0, 0]
    assert driver.machine.session_count == 8


def test_a_flood_of_results_evicts_only_its_owner():
    table = sessions.Sessions()
    table.max_cached_bytes = 10_000
    for index, owner in enumerate(["other"] + ["app"] * 20, 1):
        table.open(index, index, 0, owner)
        table.use(table.find(index, 0), index, 0, 0, {1: bytes(1000)})
    assert table.find(1, 0) is not None
    assert table.find(2, 0) is None


def test_a_range_is_permitted_exactly_if_all_its_keys_are():
    keys = [bytes(key) for size in range(4) for key in product(b"\0\1\2\xff", repeat=size)]
    bounds = [key for key in keys if len(key) < 3]
    for prefixes in ((b"\0", b"\1"), (b"\1\xff", b"\xff"), (b"\1", b"\1\0"), ()):
        space = KeySpace("app", "read", prefixes)
        for start, end in product(bounds, [*bounds, None]):
            if space.has_all(key for key in keys if start <= key and (end is None or key < end)):
                space.check_range(start, end)
            else:
                with pytest.raises(Denied):
                    space.check_range(start, end)


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(4), [0]))
def test_the_reference_model_and_restored_snapshots_agree(seed):
    rng, driver, reference = Random(seed), Driver(3), Reference()
    reference.level = 3
    tenants = [Tenant(driver, header) for header in (b"", APP, NARROWED, OTHER)]
    for index, (time_ms, data) in enumerate(driver.entries[1:], 2):
        reference.take(index, Entry(1, time_ms, EntryKind.COMMAND, data))

    def command():
        key, lease = rng.choice([b"a/k", b"b/k", b"c/k"]), rng.randint(1, 3)
        of_leases = [(Op.GRANT, lease, 1000, rng.random() < 0.3), (Op.RENEW, (lease, 1)), (Op.REVOKE, lease)]
        return rng.choice([*of_leases, (Op.SET, key, b""), put(key, lease), put(key, lease), put(key, None)])

    for step in range(1, 300):
        if step % 10 == 1:
            copy = restored(chunks_of(driver.machine))
        tenant = rng.choice(tenants)
        session = (tenant if step % 7 else rng.choice(tenants)).session
        data = tenant.header + pack_batch(session, 3 * step, 3 * step - 1, [command() for _ in range(3)])
        driver.time_ms += 100
        result, machine = driver.raw(data), driver.machine
        assert decode_result(copy.apply(machine.last_applied, driver.time_ms, data)) == result
        assert (copy.state_hash, copy.store_bytes) == (machine.state_hash, machine.store_bytes)
        reference.take(machine.last_applied, Entry(1, driver.time_ms, EntryKind.COMMAND, data))
        assert (reference.revision_at[-1], len(reference.leases)) == (machine.revision, machine.lease_count)


def test_a_foreign_key_protects_a_lease_only_while_it_is_attached():
    app = Tenant(Driver(3), APP)
    admin = Tenant(app.driver, b"")
    app.do(Op.GRANT, 1, 1000)
    app.do(*put(b"a/k", 1))
    assert app.do(Op.RENEW, (1,))[1] == (1000,)  # caches that all keys are permitted
    admin.do(*put(b"c/k", 1))
    assert app.do(Op.REVOKE, 1)[0] == ResultCode.BAD_COMMAND
    admin.do(*put(b"c/k", 0))
    assert app.do(Op.REVOKE, 1)[0] == ResultCode.OK


def header_of(*fields):
    array = msgpack.packb(fields)
    return b"\xc1P" + len(array).to_bytes(4, "big") + array


def test_the_header_format_does_not_change():
    assert Permissions("app", (b"a/",), (b"b/",)).header == header_of("app", [b"a/"], [b"b/"])
    for name in ("a", "a" * 256):
        assert Driver(3).raw(header_of(name, [], []) + OPEN)[0] == ResultCode.OK


@pytest.mark.parametrize(
    "fields",
    [
        ("", [], []),
        ("a" * 257, [], []),
        (b"a", [], []),
        ("a", ["a"], []),
        ("a", [b"a"], ["a"]),
        ("a", b"", b""),
        ("a", []),
    ],
)
def test_a_header_with_invalid_fields_is_rejected(fields):
    assert Driver(3).raw(header_of(*fields) + OPEN) == (ResultCode.BAD_COMMAND, "malformed permissions header")


@pytest.mark.parametrize(
    ("start", "end", "what"),
    [
        (b"k", b"k\0", "the key 'k'"),
        (b"k", b"l", "the prefix 'k'"),
        (b"", None, "all keys"),
        (b"k", None, "the keys from 'k' on"),
        (b"k", b"kz", "the keys from 'k' to 'kz'"),
        (b"k", b"z", "the keys from 'k' to 'z'"),
        (b"k" * 100, None, f"the keys from '{'k' * 100}' on"),
        (b"k" * 101, None, f"the keys from '{'k' * 100}'... on"),
    ],
)
def test_the_replicated_text_of_a_denial_does_not_change(start, end, what):
    denied = Tenant(Driver(3), APP).do(Op.TRANSACTION, (), ((2, start, end, False),), ())
    assert denied == (ResultCode.BAD_COMMAND, f"permission denied: app needs write permission for {what}")


def test_overlapping_adjacent_and_repeated_prefixes_permit_exactly_their_keys():
    keys = [bytes(key) for size in range(4) for key in product(b"\0\1\2\3\xfe\xff", repeat=size)]
    bounds = [b"", b"\0", b"\1", b"\1\0", b"\1\1", b"\1\2", b"\2", b"\3", b"\xff", b"\xff\1"]
    for prefixes in combinations_with_replacement([b"\xff\1", b"\xff", b"\2", b"\1\1", b"\1", b"\0"], 3):
        space = KeySpace("app", "read", prefixes)
        denied = [key for key in keys if not key.startswith(prefixes)]
        for start, end in product(bounds, [*bounds, None]):
            try:
                space.check_range(start, end)
                is_permitted = True
            except Denied:
                is_permitted = False
            assert is_permitted != any(start <= key and (end is None or key < end) for key in denied)


def test_a_renewal_is_denied_only_if_all_its_leases_are():
    app = Tenant(Driver(3), APP)
    other = Tenant(app.driver, OTHER)
    app.do(Op.GRANT, 1, 1000)
    for lease in (2, 3):
        other.do(Op.GRANT, lease, 1000)
    assert [app.do(Op.RENEW, leases)[1] for leases in ((2, 1), (1, 2), (2, 9), (9,))] == [
        (0, 1000),
        (1000, 0),
        (0, 0),
        (0,),
    ]
    assert app.do(Op.RENEW, (2, 3))[1] == "permission denied: app does not own lease 2"
    assert other.do(Op.REVOKE, 1)[1] == "permission denied: other does not own lease 1"


def test_the_position_in_a_lock_requires_permission_for_the_whole_lock():
    machine = Driver(3).machine
    for prefix, code in ((b"a/b/", ResultCode.OK), (b"a/b/1", ResultCode.BAD_COMMAND)):
        header = Permissions("app", (), (prefix,)).header
        assert decode_result(machine.query(header + encode_query(Query.POSITION, b"a/b/1", None)))[0] == code


def test_whatever_has_no_rule_is_denied():
    """A command, query or operation that is added later must not be permitted by default."""
    everything = Permissions("app", (b"",), ())
    for code in (0, 99):
        with pytest.raises(Denied):
            authorize_command(everything, None, code, (b"k",))
        with pytest.raises(Denied):
            authorize_query(everything, code, (b"k",))
    with pytest.raises(Denied):
        authorize_command(everything, None, Op.TRANSACTION, ((), (object(),), ()))


def test_running_out_of_memory_is_not_a_malformed_header(monkeypatch):
    def fail(*_, **__):
        raise MemoryError

    monkeypatch.setattr("zraft.protocol.permissions.unpack_fields", fail)
    with pytest.raises(MemoryError):
        Driver(3).raw(header_of("not cached yet", [], []) + OPEN)
