"""Every request kind, command, query and transaction operation, with restricted credentials on a real node."""

import asyncio
import time
from itertools import count

import msgpack
import pytest
import zmq

from zraft import AsyncClient, Client, PermissionDenied, txn
from zraft.auth import directory
from zraft.auth.files import read_credentials
from zraft.auth.roles import Role
from zraft.local.cluster import eventually
from zraft.statemachine.codec import Op, Query, ResultCode, decode_result
from zraft.statemachine.permissions import Permissions
from zraft.statemachine.txn_schema import Field, Operation, Operator
from zraft.testing import Cluster
from zraft.wire import ReplyStatus, pack_requests, unpack_replies
from zraft.wire import RequestKind as Kind
from zraft.wire.clients import split_condition

NONE, READ, WRITE = range(3)
"""The access of a client that may write app/ and read cfg/."""
KEYS = {b"app/": WRITE, b"app/k": WRITE, b"app/\xff": WRITE, b"cfg/k": READ, b"app": NONE, b"app0": NONE, b"z/k": NONE}
RANGES = {
    (b"app/", b"app0"): WRITE, (b"app/a", b"app/b"): WRITE, (b"z/k", b"z/k"): WRITE, (b"zz", b""): WRITE,
    (b"cfg/", b"cfg0"): READ,
    (b"app", b"app0"): NONE, (b"app/", b"app0\0"): NONE, (b"app/", None): NONE, (b"app/", b"cfg0"): NONE,
    (b"", None): NONE, (b"", b"\0"): NONE, (b"z/", b"z0"): NONE,
}  # fmt: skip
SECRET = b"top secret"
OWN, SPARE, SHARED, FOREIGN, UNOWNED = range(1, 6)  # leases; SHARED is app's, but holds a key of z/


def keys(needed, *after):
    """Return rows of (arguments, whether they are permitted)."""
    return [((key, *after), access >= needed) for key, access in KEYS.items()]


def ranges(needed, before=(), after=()):
    return [((*before, *bounds, *after), access >= needed) for bounds, access in RANGES.items()]


def leases(permitted, arguments=lambda lease: (lease,)):
    return [(arguments(lease), lease == permitted) for lease in (permitted, SHARED, FOREIGN, UNOWNED)]


def flat(table):
    return [((code, *arguments), permitted) for code, rows in table.items() for arguments, permitted in rows]


def transactions(operations):
    """Return rows with each operation in the branch that runs and in the other, and rows with comparisons."""
    comparisons = ranges(READ, after=(Field.COUNT, Operator.GREATER, 0))
    return [
        *[(((), (each,), ()), permitted) for each, permitted in flat(operations)],
        *[(((), (), (each,)), permitted) for each, permitted in flat(operations)],
        *[(((each,), (), ()), permitted) for each, permitted in comparisons],
    ]


READS = {Operation.READ: ranges(READ)}
OPERATIONS = READS | {
    Operation.PUT: keys(WRITE, b"v", 0, True)
    + [((b"app/k", b"v", each), each == OWN) for each in (OWN, FOREIGN, UNOWNED)],
    Operation.DELETE: ranges(WRITE, after=(True,)),
}
OPERATIONS[Operation.TRANSACTION] = transactions(OPERATIONS)
COMMANDS = {
    Op.SET: [*keys(WRITE, b"v"), ((b"", b"v"), False)],
    Op.DELETE: keys(WRITE),
    Op.CAS: keys(WRITE, SECRET, b"v"),
    Op.TRANSACTION: transactions(OPERATIONS),
    Op.GRANT: [((0, 3_600_000), True)],
    Op.RENEW: leases(OWN, lambda lease: ((lease,),)),
    Op.REVOKE: leases(SPARE),
    Op.FORGET: [((1,), False)],
}
WATCHES = {Query.WATCH: ranges(READ, (0,)), Query.CHANGES: ranges(READ, (0,), (True,))}
QUERIES = WATCHES | {
    Query.GET: [*keys(READ), ((b"",), True)],
    Query.RANGE: ranges(READ, after=(100, 10_000)),
    Query.READ: ranges(READ, (0, 10_000)) + ranges(READ, (1, 10_000)),
    Query.LEASE: leases(OWN),
    Query.LEASES: [((None, 100), True)],
    Query.CONTENDERS: [((b"app", 9), True), ((b"cfg/l", 9), True), ((b"ap", 9), False), ((b"z", 9), False)],
    Query.POSITION: keys(READ, None),
    Query.LOCKS: ranges(READ, after=(100,)),
    Query.TRANSACTION: transactions(READS | {Operation.TRANSACTION: transactions(READS)}),
}
COMMAND_KINDS = (Kind.WRITE, Kind.COMMAND)
READ_KINDS = (Kind.READ, Kind.READ_IN_TERM, Kind.READ_HERE)
OTHER_KINDS = dict.fromkeys((Kind.STATUS, Kind.PING, Kind.ENDPOINTS, Kind.TERM), ReplyStatus.OK) | dict.fromkeys(
    (Kind.TRANSFER, Kind.CHAOS, Kind.COMPACT, Kind.SNAPSHOT, Kind.MEMBERS), ReplyStatus.FORBIDDEN
)


def test_everything_has_a_row():
    # The ones named here have tests of their own. Every raw frame starts with CLUSTER.
    assert {*COMMAND_KINDS, *READ_KINDS, *OTHER_KINDS, Kind.WATCH, Kind.CLUSTER} == set(Kind)
    assert {*COMMANDS, Op.OPEN_SESSION, Op.CLOSE_SESSION, Op.BATCH} == set(Op)
    assert set(QUERIES) == set(Query)
    assert set(OPERATIONS) == set(Operation)


def wait_for_reload(cluster):
    wanted = directory.read_clients(cluster.folder / "keys").fingerprint()
    eventually(
        "reload", lambda: [each["access"]["fingerprint"] for each in cluster.statuses().values()] == [wanted], 15
    )


def client_of(cluster, name):
    return Client(cluster.endpoints, 15, cluster.folder / "keys" / f"{name}.key")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("permissions") / "cluster", auth=True) as cluster:
        cluster.start()
        directory.add(cluster.folder / "keys", "app", Role.WRITE, [b"app/"], [b"cfg/"])
        directory.add(cluster.folder / "keys", "other", Role.WRITE, [b"app/", b"withdrawn/"])
        directory.add(cluster.folder / "keys", "reader", Role.READ, [b"app/"])
        wait_for_reload(cluster)
        for lease, name in {OWN: "app", SHARED: "app", FOREIGN: "other", UNOWNED: "admin"}.items():
            with client_of(cluster, name) as client:
                client.grant_lease(3600, lease)
        with cluster.client(15) as admin:
            admin.set_many({b"": SECRET, b"app/a": b"v"} | {key: b"v" if may else SECRET for key, may in KEYS.items()})
            admin.set("z/leased", SECRET, lease=SHARED)
        yield cluster
        assert not cluster.complaints()


@pytest.fixture
def app(cluster):
    with client_of(cluster, "app") as client:
        yield client


class Raw:
    """A session on a plain socket, so that a check in the client cannot hide a missing one in the node."""

    def __init__(self, context, cluster, name):
        self.dealer = context.socket(zmq.DEALER)
        self.dealer.rcvtimeo = 15_000
        read_credentials(cluster.folder / "keys" / f"{name}.key").apply(self.dealer)
        self.dealer.connect(cluster.endpoints[0])
        self.first, self.numbers = [], count(1)
        self.first = [(0, Kind.CLUSTER, b"%016x" % msgpack.unpackb(self.send(Kind.TERM, b"")[1])[0])]
        _, self.session = self.ask(Kind.WRITE, 0, 0, 0, Op.OPEN_SESSION)

    def send(self, kind, body):
        self.dealer.send(pack_requests([*self.first, (1, kind, body)]))
        [(_, status, body)] = unpack_replies(self.dealer.recv()).items
        assert SECRET not in body
        return status, body

    def ask(self, kind, *fields):
        """Return the result, or None for a denial."""
        status, body = self.send(kind, msgpack.packb(fields))
        if status == ReplyStatus.FORBIDDEN:
            assert body.startswith(b"permission denied: app ")
            return None
        return decode_result(split_condition(body)[1] if status == ReplyStatus.IN_TERM else body)

    def check(self, permitted, kind, *fields):
        result = self.ask(kind, *fields)
        assert (result and result[0]) == (ResultCode.OK if permitted else None), (fields, result)


@pytest.fixture
def connect(cluster):
    context, made = zmq.Context(), []

    def connect(name="app"):
        made.append(Raw(context, cluster, name))
        return made[-1]

    yield connect
    context.destroy(linger=0)


@pytest.mark.parametrize("kind", COMMAND_KINDS)
def test_commands(connect, app, kind):
    raw = connect()
    app.grant_lease(3600, SPARE)
    for command, permitted in flat(COMMANDS):
        revision = raw.ask(Kind.READ, Query.GET, b"")
        raw.check(permitted, kind, raw.session, next(raw.numbers), 0, *command)
        assert permitted or raw.ask(Kind.READ, Query.GET, b"") == revision


@pytest.mark.parametrize("op", COMMANDS)
def test_each_command_of_a_batch_is_checked_alone(connect, app, op):
    raw, rows = connect(), flat({op: COMMANDS[op]})[:200] + [((Op.SET, b"app/last", b""), True)]
    if op == Op.REVOKE:
        app.grant_lease(3600, SPARE)
    _, results = raw.ask(Kind.COMMAND, raw.session, 1, 0, Op.BATCH, [command for command, _ in rows])
    for (command, permitted), result in zip(rows, map(decode_result, results), strict=True):
        assert result[0] == ResultCode.OK if permitted else result[1].startswith("permission denied"), command


@pytest.mark.parametrize("kind", READ_KINDS)
def test_queries(connect, kind):
    raw = connect()
    for query, permitted in flat(QUERIES):
        raw.check(permitted, kind, *query)


def test_watches(connect):
    raw = connect()
    for query, permitted in flat(WATCHES):
        if query[3] is None or query[2] < query[3]:  # an empty range would wait for its timeout
            raw.check(permitted, Kind.WATCH, *query)


def test_other_request_kinds(connect):
    raw = connect()
    assert {kind: raw.send(kind, b"")[0] for kind in OTHER_KINDS} == OTHER_KINDS
    assert raw.send(99, b"")[0] == ReplyStatus.FORBIDDEN


@pytest.mark.parametrize("name", ["other", "admin"])
def test_sessions_of_others_are_invisible(connect, name):
    raw, owner = connect(), connect(name)
    write = (Op.SET, b"app/k", b"v")
    result = owner.ask(Kind.WRITE, owner.session, 1, 0, *write)
    for fields in ((1, 0, *write), (9, 8, Op.BATCH, [write]), (2, 1, Op.CLOSE_SESSION)):
        assert raw.ask(Kind.WRITE, owner.session, *fields) == (ResultCode.SESSION_UNKNOWN,)
    assert owner.ask(Kind.WRITE, owner.session, 1, 0, *write) == result
    raw.check(True, Kind.WRITE, raw.session, 1, 0, Op.CLOSE_SESSION)


@pytest.mark.parametrize("name", ["app", "admin"])
def test_a_client_cannot_claim_an_owner(connect, name):
    body = Permissions("other", (b"z/",), ()).header + msgpack.packb((0, 0, 0, Op.OPEN_SESSION))
    assert connect(name).send(Kind.WRITE, body)[0] == ReplyStatus.INVALID


def first_change(client, prefix):
    assert client.watch(prefix, prefix=True, since=0).next(15).key.startswith(prefix)


PREFIXES = {b"app/": WRITE, b"cfg/": READ, b"app": NONE, b"": NONE, b"z/": NONE}
LEASES = {OWN: WRITE, SHARED: NONE, FOREIGN: NONE, UNOWNED: NONE}
CALLS = {
    "get": (READ, KEYS, Client.get),
    "get_entry": (READ, KEYS, lambda client, key: client.get_entry(key, stale=True)),
    "get_many": (READ, KEYS, lambda client, key: client.get_many(["app/a", key])),
    "set": (WRITE, KEYS, lambda client, key: client.set(key, "v")),
    "ttl": (WRITE, KEYS, lambda client, key: client.set(key, "v", ttl=3600)),
    "set_many": (WRITE, KEYS, lambda client, key: client.set_many({key: "v"})),
    "txn": (WRITE, KEYS, lambda client, key: client.txn([], [txn.put("app/a", "v"), txn.put(key, "v")])),
    "cas": (WRITE, KEYS, lambda client, key: client.cas(key, SECRET, "v")),
    "delete": (WRITE, KEYS, Client.delete),
    "range": (READ, PREFIXES, Client.range),
    "watch": (READ, PREFIXES, first_change),
    "count": (READ, PREFIXES, lambda client, prefix: client.txn([txn.prefix(prefix).count > 0])),
    "delete_prefix": (WRITE, {key: may for key, may in PREFIXES.items() if key}, Client.delete_prefix),
    "show_lease": (READ, LEASES, Client.show_lease),
    "renew_lease": (WRITE, LEASES, Client.renew_lease),
    "revoke_lease": (WRITE, {FOREIGN: NONE, SHARED: NONE}, Client.revoke_lease),
    "compact_history": (WRITE, {1: NONE}, Client.compact_history),
}


@pytest.mark.parametrize("name", CALLS)
def test_client_calls(app, name):
    needed, arguments, call = CALLS[name]
    for argument, access in arguments.items():
        if access >= needed:
            call(app, argument)
            continue
        before = app.revision(), len(app.leases())
        with pytest.raises(PermissionDenied, match=r"app (needs (read|write) permission for|does not own lease) "):
            call(app, argument)
        assert (app.revision(), len(app.leases())) == before


def test_concurrent_writes_fail_one_by_one(cluster):
    async def write():
        async with AsyncClient(cluster.endpoints, 15, cluster.folder / "keys" / "app.key") as client:
            return await asyncio.gather(*[client.set(key, "v") for key in KEYS], return_exceptions=True)

    assert list(map(type, asyncio.run(write()))) == [int if may == WRITE else PermissionDenied for may in KEYS.values()]


def test_only_own_leases_are_listed(app):
    assert {lease.id for lease in app.leases()} & set(LEASES) == {OWN, SHARED}


def test_a_reader_cannot_write_to_its_prefix(cluster):
    with client_of(cluster, "reader") as reader:
        assert reader.get("app/none") is None
        with pytest.raises(PermissionDenied):
            reader.set("app/k", "v")


def test_withdrawing_a_prefix_ends_only_its_watches(cluster):
    with client_of(cluster, "other") as other, cluster.client(15) as admin:
        ended, kept = other.watch("withdrawn/k"), other.watch("app/kept")
        assert (ended.next(0.05), kept.next(0.05)) == (None, None)
        path = cluster.folder / "keys" / "clients"
        path.with_suffix(".new").write_text(path.read_text().replace("withdrawn", "elsewhere"))
        path.with_suffix(".new").replace(path)
        wait_for_reload(cluster)
        admin.set_many({"withdrawn/k": SECRET, "app/kept": "v"})
        assert kept.next(15).value == b"v"
        with pytest.raises(PermissionDenied):
            ended.next(15)


def test_audit_log(cluster, app):
    time.sleep(1.1)  # earlier denials have used up the rate limit
    with pytest.raises(PermissionDenied):
        app.set("z/audited\n", SECRET)
    with cluster.client(15) as admin:
        admin.snapshot(cluster.endpoints[0])
    log = cluster.nodes["n1"].log
    eventually("audit", lambda: "audit: admin at 127.0.0.1 requested a snapshot" in log(), 15)
    assert r"app needs write permission for the key 'z/audited\n'" in log()
    assert SECRET.decode() not in log()
