"""The common name of a client certificate selects zraft credentials, whose permissions the nodes enforce."""

import asyncio
import base64
import http.client
import json
import shutil
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from grpclib.client import Channel, StreamStreamMethod
from grpclib.const import Status
from grpclib.exceptions import GRPCError, StreamTerminatedError

from tests.interop.gateways import Gateways
from tests.pki import Pki
from zraft.auth import directory
from zraft.auth.files import write_file
from zraft.etcd.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from zraft.etcd.shared_feed import MIN_FEEDS
from zraft.etcd.watches import DENIED
from zraft.local.cluster import Cluster, eventually
from zraft.protocol.kinds import Role

INSIDE, OUTSIDE, SHARED = (base64.b64encode(key).decode() for key in (b"app/k", b"other/k", b"shared/k"))
OK, FORBIDDEN = (200, None), (403, "etcdserver: permission denied")


class Caller:
    """A client of the first gateway, with a certificate for `name`."""

    def __init__(self, gateways: Gateways, pki: Pki, name: str | None) -> None:
        self._port = urlsplit(gateways.urls[0]).port
        pair = pki.issue(name)
        self._json, self._grpc = pki.context(pair), pki.context(pair)
        self._grpc.set_alpn_protocols(["h2"])

    def call(self, path: str, **fields: Any) -> tuple[int, str | None]:
        """Return the HTTP status and any error message."""
        with closing(http.client.HTTPSConnection("127.0.0.1", self._port, timeout=30, context=self._json)) as https:
            https.request("POST" if fields else "GET", f"/v3/{path}" if fields else path, json.dumps(fields))
            response = https.getresponse()
            document = json.loads(response.readline())
        error = document["error"] if isinstance(document.get("error"), dict) else document
        return response.status, error.get("message")

    def metric(self, name: str) -> float:
        with closing(http.client.HTTPSConnection("127.0.0.1", self._port, timeout=30, context=self._json)) as https:
            https.request("GET", "/metrics")
            return float(https.getresponse().read().decode().split(f"\n{name} ")[1].split()[0])

    @asynccontextmanager
    async def watches(self) -> AsyncIterator[Any]:
        async with Channel("127.0.0.1", self._port, ssl=self._grpc) as channel:
            method = StreamStreamMethod(channel, "/etcdserverpb.Watch/Watch", WatchRequest, WatchResponse)
            async with method.open(timeout=30) as stream:
                yield stream
                await stream.cancel()


async def watch(stream: Any, key: bytes) -> Any:
    await stream.send_message(WatchRequest(create_request=WatchCreateRequest(key=key)))
    return await stream.recv_message()


@pytest.fixture
def folder(secured: Gateways) -> Path:
    assert secured.cluster.credentials is not None
    return secured.cluster.credentials.parent


def test_requests_are_limited_to_the_prefix(secured: Gateways, pki: Pki) -> None:
    app, admin = Caller(secured, pki, "app"), Caller(secured, pki, "admin")
    assert app.call("/health") == app.call("/health?serializable=true") == OK
    assert app.call("lease/grant", ID=1, TTL=600) == admin.call("lease/grant", ID=2, TTL=600) == OK
    for key, expected in ((INSIDE, OK), (OUTSIDE, FORBIDDEN)):
        for path in ("kv/put", "kv/range", "kv/deleterange"):
            assert app.call(path, key=key) == expected, path
        assert app.call("kv/txn", compare=[{"key": key}]) == expected
        assert app.call("kv/txn", success=[{"request_put": {"key": key}}]) == expected
        for path in ("lock/lock", "election/campaign"):
            assert app.call(path, name=key, lease=1) == expected, path
        for path in ("election/leader", "election/observe"):
            assert app.call(path, name=key) == expected, path
    assert admin.call("kv/put", key=OUTSIDE, lease=2) == OK
    for path in ("lease/keepalive", "lease/timetolive", "lease/revoke"):
        assert (app.call(path, ID=1), app.call(path, ID=2)) == (OK, FORBIDDEN), path
    assert (app.call("kv/range", key=SHARED), app.call("kv/put", key=SHARED)) == (OK, FORBIDDEN)
    assert app.call("kv/range", key=INSIDE, range_end=OUTSIDE) == app.call("kv/compaction", revision=1) == FORBIDDEN


@pytest.mark.parametrize("name", [None, "stranger", "cluster", "./admin", "ADMIN", "admin.key"])
def test_unknown_names_are_refused(secured: Gateways, pki: Pki, name: str | None) -> None:
    async def over_grpc() -> None:
        async with caller.watches() as stream:
            await watch(stream, b"app/k")

    caller = Caller(secured, pki, name)
    assert caller.call("kv/range", key=INSIDE) == caller.call("/health") == FORBIDDEN
    with pytest.raises(GRPCError) as raised:
        asyncio.run(over_grpc())
    assert raised.value.status == Status.PERMISSION_DENIED


def test_a_denied_watch_is_canceled_alone(secured: Gateways, pki: Pki, folder: Path) -> None:
    async def scenario() -> None:
        admin = Caller(secured, pki, "admin")
        async with admin.watches() as permitted, Caller(secured, pki, "moving").watches() as stream:
            for key in (b"other/k", b"before/k"):  # the same selections, which must not be shared
                assert not (await watch(permitted, key)).canceled
            kept, withdrawn, denied = [await watch(stream, key) for key in (b"shared/k", b"before/k", b"other/k")]
            assert (denied.watch_id, denied.created, denied.canceled, denied.cancel_reason) == (-1, True, True, DENIED)
            clients = folder / "clients"
            write_file(clients, clients.read_text().replace("before/", "after/"), is_secret=False)
            ended = await stream.recv_message()
            assert (ended.watch_id, ended.canceled, ended.cancel_reason) == (withdrawn.watch_id, True, DENIED)
            assert admin.call("kv/put", key=SHARED) == OK
            changed = await stream.recv_message()
            assert (changed.watch_id, changed.events[0].kv.key) == (kept.watch_id, b"shared/k")

    asyncio.run(scenario())


def test_a_revocation_on_the_nodes_cancels_watches_that_share_a_feed(secured: Gateways, pki: Pki, folder: Path) -> None:
    async def scenario() -> None:
        async with caller.watches() as stream:
            for number in range(count):
                assert not (await watch(stream, b"many/%d" % number)).canceled
            eventually("all watches share", lambda: caller.metric("zraft_etcd_shared_watches") == count, 20)
            assert caller.metric("zraft_etcd_distinct_watches") == count
            write_file(folder / "clients", clients, is_secret=False)  # the gateway keeps its key file
            assert {(await stream.recv_message()).cancel_reason for _ in range(count)} == {DENIED}

    clients, caller, count = (folder / "clients").read_text(), Caller(secured, pki, "leaving"), MIN_FEEDS + 72
    directory.add(folder, "leaving", Role.WRITE)
    eventually("the new identity is served", lambda: caller.call("kv/put", key=OUTSIDE) == OK, 30)
    asyncio.run(scenario())


def test_a_revocation_on_the_nodes_ends_the_wait_for_a_lock_or_an_election(
    secured: Gateways, pki: Pki, folder: Path
) -> None:
    clients, admin, caller = (
        (folder / "clients").read_text(),
        Caller(secured, pki, "admin"),
        Caller(secured, pki, "waiter"),
    )
    directory.add(folder, "waiter", Role.WRITE)
    eventually("the new identity is served", lambda: caller.call("kv/put", key=OUTSIDE) == OK, 30)
    name = base64.b64encode(b"contended").decode()
    assert admin.call("lease/grant", ID=70, TTL=600) == admin.call("lock/lock", name=name, lease=70) == OK
    with ThreadPoolExecutor() as pool, secured.cluster.client() as client:
        waits = []
        for lease, path in enumerate(("lock/lock", "election/campaign"), 71):
            assert caller.call("lease/grant", ID=lease, TTL=600) == OK
            waits.append(pool.submit(caller.call, path, name=name, lease=lease))
        eventually("both wait", lambda: len(client.range("contended/")) == 3, 20)
        write_file(folder / "clients", clients, is_secret=False)  # the gateway keeps its key file
        assert [wait.result() for wait in waits] == [FORBIDDEN] * 2


def test_progress_covers_many_watches_under_separate_prefixes(secured: Gateways, pki: Pki) -> None:
    async def scenario() -> None:
        admin = Caller(secured, pki, "admin")
        async with Caller(secured, pki, "app").watches() as stream:
            for key in (b"%s/k%s" % (prefix, b"k" * length) for prefix in (b"app", b"shared") for length in range(10)):
                revision = (await watch(stream, key)).header.revision
            for _ in range(2):  # the second time, the gateway knows which range is denied
                assert admin.call("kv/put", key=SHARED) == admin.call("kv/put", key=OUTSIDE) == OK
                await stream.send_message(WatchRequest(progress_request={}))
                changed, progress = await stream.recv_message(), await stream.recv_message()
                assert (changed.watch_id, changed.events[0].kv.key, progress.watch_id) == (10, b"shared/k", -1)
                assert progress.header.revision > changed.events[0].kv.mod_revision > revision
                revision = progress.header.revision

    asyncio.run(scenario())


def test_added_replaced_and_removed_files_take_effect(secured: Gateways, pki: Pki, folder: Path) -> None:
    async def watch_during(change: Any) -> None:
        with pytest.raises(StreamTerminatedError):
            async with late.watches() as stream:
                assert not (await watch(stream, b"app/quiet")).canceled
                change()
                await stream.recv_message()

    late, path = Caller(secured, pki, "late"), folder / "late.key"
    shutil.copy(folder / "admin.key", path)
    eventually("the new identity is served", lambda: late.call("kv/put", key=OUTSIDE) == OK)
    asyncio.run(watch_during(lambda: shutil.copy(folder / "app.key", path)))
    assert (late.call("kv/put", key=INSIDE), late.call("kv/put", key=OUTSIDE)) == (OK, FORBIDDEN)
    asyncio.run(watch_during(path.unlink))
    assert late.call("kv/put", key=INSIDE) == FORBIDDEN


def test_a_watch_continues_through_a_rotation_of_its_identity(secured: Gateways, pki: Pki, folder: Path) -> None:
    def is_loaded() -> bool:
        wanted = directory.read_clients(folder).fingerprint()
        return {status["access"]["fingerprint"] for status in secured.cluster.statuses().values()} == {wanted}

    async def scenario(app: Caller) -> None:
        async with app.watches() as stream:
            assert not (await watch(stream, b"app/k")).canceled
            directory.rotate(folder, "app")
            directory.retire(folder, "app")
            eventually("the old key is revoked", is_loaded)
            await asyncio.sleep(1.2)  # the gateway reloads its directory every second
            assert app.call("kv/put", key=INSIDE) == OK
            assert [event.kv.key for event in (await stream.recv_message()).events] == [b"app/k"]

    asyncio.run(scenario(Caller(secured, pki, "app")))


@pytest.mark.parametrize("prefixes", [[], [b"app/"]])
def test_a_reader_is_served_before_the_first_write(pki: Pki, prefixes: list[bytes]) -> None:
    async def scenario(reader: Caller, admin: Caller) -> None:
        assert reader.call("/health") == reader.call("kv/range", key=INSIDE) == OK
        async with reader.watches() as stream:
            assert not (await watch(stream, b"app/k")).canceled
            assert admin.call("kv/put", key=INSIDE) == OK
            assert [event.kv.key for event in (await stream.recv_message()).events] == [b"app/k"]

    with Cluster(1, auth=True) as cluster:
        assert cluster.credentials is not None
        directory.add(cluster.credentials.parent, "reader", Role.READ, prefixes=prefixes)
        cluster.start()
        with Gateways(cluster, tls=[*pki.options, f"--credentials-dir={cluster.credentials.parent}"]) as gateways:
            asyncio.run(scenario(Caller(gateways, pki, "reader"), Caller(gateways, pki, "admin")))
