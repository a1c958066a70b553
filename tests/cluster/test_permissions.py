"""Every request kind, command, query and transaction operation, with restricted credentials on a real node."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import msgpack
import pytest
import zmq

from tests.permitted_requests import (
    COMMAND_KINDS,
    COMMANDS,
    FOREIGN,
    KEYS,
    LEASE_OWNERS,
    NONE,
    OTHER_KINDS,
    OWN,
    READ,
    READ_KINDS,
    SECRET,
    SHARED,
    SPARE,
    STORED,
    UNOWNED,
    WRITE,
    RawSession,
)
from tests.waited_queues import waited_queues
from zraft import AsyncClient, Client, PermissionDenied, txn
from zraft.auth import directory
from zraft.auth.files import read_credentials
from zraft.client.waiting import finish
from zraft.local.cluster import eventually
from zraft.protocol.codec import Op
from zraft.protocol.kinds import RequestKind as Kind
from zraft.protocol.kinds import Role
from zraft.protocol.permissions import Permissions
from zraft.protocol.wire.clients import ResponseStatus, pack_requests, unpack_responses
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.hints import wait_for_items
from zraft.recipes.waiting import Deadline
from zraft.testing import Cluster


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
        for lease, name in LEASE_OWNERS.items():
            with client_of(cluster, name) as client:
                client.grant_lease(3600, lease)
        with cluster.client(15) as admin:
            admin.set_many(STORED)
            admin.set("z/leased", SECRET, lease=SHARED)
        yield cluster
        assert not cluster.complaints()


@pytest.fixture
def app(cluster):
    with client_of(cluster, "app") as client:
        yield client


class Connection:
    def __init__(self, context, cluster, name):
        self.dealer = context.socket(zmq.DEALER)
        self.dealer.rcvtimeo = 15_000
        read_credentials(cluster.folder / "keys" / f"{name}.key").apply(self.dealer)
        self.dealer.connect(cluster.endpoints[0])
        self.first = []
        self.first = [(0, Kind.CLUSTER, b"%016x" % msgpack.unpackb(self.send(Kind.TERM, b"")[1])[0])]

    def send(self, kind, body):
        self.dealer.send(pack_requests([*self.first, (1, kind, body)]))
        [(_, status, body)] = unpack_responses(self.dealer.recv()).items
        assert SECRET not in body
        return status, body


@pytest.fixture
def connect(cluster):
    context, made = zmq.Context(), []

    def connect(name="app"):
        made.append(Connection(context, cluster, name))
        return RawSession(made[-1].send)

    yield connect
    context.destroy(linger=0)


@pytest.mark.parametrize("kind", COMMAND_KINDS)
def test_commands(connect, app, kind):
    app.grant_lease(3600, SPARE)
    connect().check_commands(kind)


@pytest.mark.parametrize("op", COMMANDS)
def test_each_command_of_a_batch_is_checked_alone(connect, app, op):
    if op == Op.REVOKE:
        app.grant_lease(3600, SPARE)
    connect().check_batch(op)


@pytest.mark.parametrize("kind", READ_KINDS)
def test_queries(connect, kind):
    connect().check_queries(kind)


def test_watches(connect):
    connect().check_watches()


def test_other_request_kinds(connect):
    raw = connect()
    assert {kind: raw.send(kind, b"")[0] for kind in OTHER_KINDS} == OTHER_KINDS
    assert raw.send(99, b"")[0] == ResponseStatus.FORBIDDEN


@pytest.mark.parametrize("name", ["other", "admin"])
def test_sessions_of_others_are_invisible(connect, name):
    connect().check_isolation_from(connect(name))


@pytest.mark.parametrize("name", ["app", "admin"])
def test_a_client_cannot_claim_an_owner(connect, name):
    body = Permissions("other", (b"z/",), ()).header + msgpack.packb((0, 0, 0, Op.OPEN_SESSION))
    assert connect(name).send(Kind.WRITE, body)[0] == ResponseStatus.INVALID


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


def test_withdrawing_a_prefix_ends_only_its_waits_for_items(cluster, app):
    def wait(queue):
        while not finish(wait_for_items(awaited(worker), queue, deadline)):
            pass

    def listed(client, prefix=b""):
        return [name for name, _ in finish(waited_queues(awaited(client), prefix))]

    directory.add(cluster.folder / "keys", "worker", Role.WRITE, [b"app/", b"retired/"])
    wait_for_reload(cluster)
    deadline = Deadline()
    with ThreadPoolExecutor() as pool, client_of(cluster, "worker") as worker, cluster.client(15) as admin:
        ended, kept = pool.submit(wait, b"retired/q"), pool.submit(wait, b"app/q")
        eventually("both wait", lambda: listed(admin) == [b"app/q", b"retired/q"], 15)
        assert listed(app, b"app/") == [b"app/q"]
        path = cluster.folder / "keys" / "clients"
        path.with_suffix(".new").write_text(path.read_text().replace("retired", "another"))
        path.with_suffix(".new").replace(path)
        wait_for_reload(cluster)
        admin.set_many({"retired/q/items/a": "", "app/q/items/a": ""})
        kept.result(15)
        with pytest.raises(PermissionDenied):
            ended.result(15)
        admin.delete("app/q/items/a")


def test_audit_log(cluster, app):
    time.sleep(1.1)  # earlier denials have used up the rate limit
    with pytest.raises(PermissionDenied):
        app.set("z/audited\n", SECRET)
    with cluster.client(15) as admin:
        admin.snapshot(cluster.endpoints[0])
    log = cluster.nodes["n1"].log
    eventually("audit", lambda: "audit: admin at 127.0.0.1 requested a snapshot" in log(), 15)
    assert r"app needs write permission for the key 'z/audited\n'; requested a write" in log()
    assert SECRET.decode() not in log()
