"""Identities that use up their share of a limit leave room for the others, over gRPC and JSON."""

import asyncio
import json
import socket
import threading
from types import SimpleNamespace

import pytest
from google.protobuf.json_format import MessageToDict

from tests.unit.etcd.password_rig import PASSWORD, in_use, with_rig
from tests.unit.etcd.raw_client import until
from tests.unit.etcd.watch_client import Stream
from zraft.auth import directory
from zraft.client import pages
from zraft.errors import InvalidRequest
from zraft.etcd import lists, load, shares, watches
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.api import HTTP_PATHS
from zraft.etcd.errors import Code
from zraft.etcd.shares import Budget, Share
from zraft.etcd.transport import http2, rpc, web
from zraft.txn import Keys

both_protocols = pytest.mark.parametrize("protocol", ["grpc", "json"])

GET, CREATE = pb.RangeRequest(key=b"k"), pb.WatchRequest(create_request={"key": b"k"})
LIST = pb.RangeRequest(key=b"k", range_end=b"l")
SERVED, REFUSED, DROPPED = "served", "refused", "dropped"


def fill(share, limit):
    while share.has_room(limit):
        share.add(1)
    return share.used


def test_one_identity_gets_nine_tenths_and_many_greedy_ones_still_leave_room():
    budget = Budget("calls")
    taken = [fill(Share(budget, f"team{number}"), 16_384) for number in range(10)]
    assert [round(100 * each / 16_384) for each in taken[:3]] == [90, 7, 1]
    assert 16_384 - budget.total > 20


def test_without_authentication_the_whole_limit_is_available_and_nothing_is_logged(caplog):
    assert (fill(Share(Budget("calls"), None), 100), caplog.text) == (100, "")


def test_the_largest_user_is_limited_first():
    budget = Budget("calls")
    steady, greedy = Share(budget, "steady"), Share(budget, "greedy")
    steady.add(3000)
    fill(greedy, 10_000)
    assert steady.has_room(10_000)


def test_a_response_beyond_the_limit_blocks_only_its_identity_until_the_overdraft_is_used():
    usage = load.Usage()
    usage.of("app").unsent_bytes.add(load.MAX_UNSENT_BYTES + 1)
    assert [usage.of(name).can_send(10**6) for name in ("app", "other")] == [False, True]
    usage.of("other").unsent_bytes.add(load.MAX_UNSENT_BYTES // 50)
    assert [usage.of(name).can_send(10**6) for name in ("other", "third")] == [False, True]
    usage.of("app").unsent_bytes.add(load.MAX_UNSENT_BYTES)
    assert not usage.of("third").can_send(10**6)


def test_the_log_names_each_limited_identity_once_per_interval_and_escapes_it(caplog, monkeypatch):
    budget, now = Budget("calls"), 1.0
    monkeypatch.setattr(shares, "monotonic", lambda: now)
    teams = [Share(budget, "a\n\x1b"), Share(budget, "b")]
    for share in teams * 3:
        fill(share, 100)
    assert caplog.messages == [
        r"limiting the identity 'a\n\x1b': it holds 91 of 100 calls, and 9 are free",
        "limiting the identity 'b': it holds 7 of 100 calls, and 2 are free",
    ]
    now += shares.LOG_INTERVAL_SECONDS
    fill(teams[1], 100)
    assert len(caplog.messages) == 3


def test_a_list_queue_serves_identities_round_robin_and_the_oldest_list_stays_first():
    usage = load.Usage()
    places = {
        lists.ListPlace(usage.of(name[0]).long_lists): name for name in ("a1", "a2", "a3", "a4", "b1", "b2", "c1")
    }
    assert [places[each] for each in usage.long_lists.places] == ["a1", "a2", "b1", "c1", "a3", "b2", "a4"]


def test_an_identity_has_few_threads_even_if_it_cancels_their_callers():
    async def scenario():
        usage, started, gate = load.Usage(), [], threading.Event()

        def work():
            started.append(True)
            gate.wait(30)
            raise ValueError("nobody waits for this")

        asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
        calls = [asyncio.create_task(usage.of("app").compute(True, work)) for _ in range(50)]
        try:
            await until(lambda: len(started) >= load.MAX_THREADS)
            for call in calls[:-1]:
                call.cancel()
            assert await usage.of("other").compute(True, len, "four") == 4
            assert len(started) == load.MAX_THREADS
        finally:
            gate.set()
        with pytest.raises(ValueError, match="nobody waits"):
            await calls[-1]

    unhandled = []
    asyncio.run(scenario())
    assert not unhandled


class GrpcCall:
    def __init__(self, client, path, request, token, is_complete):
        self.transport, self._client = client.transport, client
        body = request if is_complete else b"\0\0\1\0\0" + bytes(request.ByteSize())
        self._id = client.start(HTTP_PATHS[path], body, {"token": token}, end=is_complete)

    @property
    def outcome(self):
        client = self._client
        code = int(client.headers[self._id].get(b"grpc-status", 0))
        if self._id in client.resets or code == Code.RESOURCE_EXHAUSTED:
            return REFUSED
        return DROPPED if code == Code.UNAVAILABLE else code or (client.bodies[self._id] and SERVED)

    def cancel(self):
        self._client.session.reset_stream(self._id)
        self._client.flush()


class JsonCall(asyncio.Protocol):
    outcome = None

    def __init__(self, path, request, token, is_complete, reads):
        body = json.dumps(MessageToDict(request))
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {token}\r\n"
        self._request = f"{head}Content-Length: {len(body) + (not is_complete)}\r\n\r\n{body}".encode()
        self._reads = reads

    def connection_made(self, transport):
        self.transport = transport
        transport.write(self._request)

    def data_received(self, data):
        self.outcome = self.outcome or {200: SERVED, 429: REFUSED, 503: DROPPED}.get(int(data[9:12]), data)
        if not self._reads:
            self.transport.pause_reading()

    def cancel(self):
        self.transport.close()


class Team:
    """The clients of one identity. Each call has its own connection. Its store responds while `gate` is set."""

    async def join(self, rig, name, protocol):
        self.rig, self.protocol, self.store = rig, protocol, rig.stores[name]
        self.token, self.load, self.calls = await rig.login(name), rig.gateway.load.of(name), []
        self.gate, execute = asyncio.Event(), self.store._execute
        self.gate.set()
        rig.exits.callback(self.gate.set)

        async def gated(*arguments):
            await self.gate.wait()
            return await execute(*arguments)

        self.store._execute = gated
        return self

    async def start(self, path, request, is_complete=True, reads=True):
        if self.protocol == "grpc":
            call = GrpcCall(await self.rig.connect(reads), path, request, self.token, is_complete)
        else:
            call = JsonCall(path, request, self.token, is_complete, reads)
            await asyncio.get_running_loop().create_connection(lambda: call, "127.0.0.1", self.rig.gateway.port)
            self.rig.exits.callback(call.transport.abort)
        self.calls.append(call)
        return call

    async def call(self, *arguments, **options):
        call = await self.start(*arguments, **options)
        await until(lambda: call.outcome)
        return call.outcome

    async def start_until_refused(self, path, request, progress=lambda: 0, **options):
        """Return how many calls were accepted: they have had a response, or have changed the value of `progress`."""
        for count in range(200):
            before = progress()
            call = await self.start(path, request, **options)
            await until(lambda: call.outcome or progress() != before)  # noqa: B023
            if call.outcome and call.outcome != SERVED:
                assert call.outcome == REFUSED
                return count
        raise AssertionError("no call was refused")


async def teams_of(rig, protocol, names=("app", "other")):
    for name in set(names) - {"app", "other"}:
        rig.issue(name)
        directory.set_password(rig.folder, name, PASSWORD)
    await rig.start()
    return [await Team().join(rig, name, protocol) for name in names]


def limited(caplog, unit):
    """Return the identities in the order in which they were first limited. A slow run logs them again."""
    names = (text.split("'")[1] for text in caplog.messages if text.startswith("limiting the") and unit in text)
    return list(dict.fromkeys(names))


@pytest.mark.slow
@both_protocols
@pytest.mark.parametrize("unit", ["connections", "open calls"])
@with_rig
async def test_three_teams_that_leak_watches_leave_room_for_a_fourth(rig, protocol, unit, monkeypatch, caplog):
    *greedy, modest = await teams_of(rig, protocol, ("app", "other", "third", "fourth"))
    if unit == "connections":
        rig.gateway.load.connections.limit = 100
    else:
        monkeypatch.setattr(load, "MAX_STREAMS", 100)
    assert [await team.start_until_refused("watch", CREATE) for team in greedy] == [91, 7, 1]
    await rig.login("fourth")
    assert (await modest.call("kv/range", GET), await modest.call("watch", CREATE)) == (SERVED, SERVED)
    assert limited(caplog, unit) == ["app", "other", "third"]


@pytest.mark.slow
@both_protocols
@pytest.mark.parametrize("unit", ["connections", "open calls"])
@with_rig
async def test_a_team_full_of_waiters_can_still_renew_and_unlock(rig, protocol, unit, monkeypatch):
    app, _ = await teams_of(rig, protocol)
    if unit == "connections":
        rig.gateway.load.connections.limit = 20
    else:
        monkeypatch.setattr(load, "MAX_STREAMS", 20)
    assert await app.call("lock/lock", pb.LockRequest(name=b"l")) == SERVED
    (holder,) = await app.store.range(Keys(b"l/", b"l0"))
    await until(lambda: not rig.gateway.load.streams.total)
    machine, first_waiter = app.store.machine, len(app.calls)
    assert await app.start_until_refused("lock/lock", pb.LockRequest(name=b"l"), lambda: machine.revision) == 19
    lease = await app.store.grant_lease(60)
    assert await app.call("lease/keepalive", pb.LeaseKeepAliveRequest(ID=lease.id)) == SERVED
    await until(lambda: rig.gateway.load.streams.total == 19)
    assert await app.call("lock/unlock", pb.UnlockRequest(key=holder.key)) == SERVED
    await until(lambda: app.calls[first_waiter].outcome == SERVED)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["MAX_WATCHES", "MAX_DISTINCT_WATCHES"])
@with_rig
async def test_watches_on_one_stream_have_shares(rig, limit, monkeypatch, caplog):
    async def create(key):
        stream.send(create_request={"key": key})
        return (await stream.next()).cancel_reason

    app, other = await teams_of(rig, "grpc")
    monkeypatch.setattr(load, limit, 20)
    assert await app.call("lock/lock", pb.LockRequest(name=b"l")) == SERVED
    (holder,) = await app.store.range(Keys(b"l/", b"l0"))
    api = rig.gateway._identities.api_of("app", app.calls[0].transport)
    stream = Stream(SimpleNamespace(methods=api.methods, exits=rig.exits))
    assert [await create(b"k%d" % number) for number in range(20)] == [""] * 19 + [watches.TOO_MANY]
    assert await create(b"k0") == (watches.TOO_MANY if limit == "MAX_WATCHES" else "")
    stream.send(cancel_request={"watch_id": 1})
    assert (await stream.next()).canceled
    assert await create(b"k20") == ""
    assert await other.call("watch", CREATE) == SERVED
    assert (other.load.watches.used, limited(caplog, "watches")) == (1, ["app"])

    before, waiter = app.load.watches.used, await app.start("lock/lock", pb.LockRequest(name=b"l"))
    await until(lambda: waiter.outcome or app.load.watches.used > before)
    assert await app.call("lock/unlock", pb.UnlockRequest(key=holder.key)) == SERVED
    await until(lambda: waiter.outcome)
    assert waiter.outcome == SERVED
    await stream.responses.aclose()
    assert (app.load.watches.used, app.load.distinct_watches.used) == (0, 0)


def test_watches_are_unlimited_without_identities(monkeypatch):
    monkeypatch.setattr(load, "MAX_WATCHES", 0)
    assert [load.Load(identity=name).admits_watch(False) for name in (None, "app")] == [True, False]


@pytest.mark.slow
@with_rig
async def test_a_connection_counts_for_each_identity_that_has_calls_on_it(rig):
    app, other = await teams_of(rig, "grpc")
    rig.gateway.load.connections.limit = 20
    assert await app.start_until_refused("watch", CREATE) == 19
    shared = await rig.connect()
    for team, client, outcome in ((other, shared, SERVED), (app, shared, REFUSED), (app, app.calls[0]._client, SERVED)):
        call = GrpcCall(client, "watch", CREATE, team.token, True)
        await until(lambda: call.outcome)  # noqa: B023
        assert call.outcome == outcome
    app.gate.clear()
    reads = [GrpcCall(each._client, "kv/range", GET, app.token, True) for each in app.calls[:19]]
    await until(lambda: app.load.requests.used == 19 or any(each.outcome for each in reads))
    assert (app.load.requests.used, rig.gateway.load.connections.busy.total) == (19, 20)


@pytest.mark.slow
@both_protocols
@with_rig
async def test_requests_in_progress_have_shares(rig, protocol, monkeypatch, caplog):
    app, other = await teams_of(rig, protocol)
    monkeypatch.setattr(load, "MAX_REQUESTS", 20)
    app.gate.clear()
    assert await app.start_until_refused("kv/range", GET, lambda: app.load.requests.used) == 19
    assert (await other.call("kv/range", GET), limited(caplog, "requests in progress")) == (SERVED, ["app"])


@pytest.mark.slow
@with_rig
async def test_abandoned_requests_shed_only_those_of_their_identity(rig, monkeypatch, caplog):
    app, other = await teams_of(rig, "grpc")
    monkeypatch.setattr(load, "MAX_ABANDONED", 1)
    monkeypatch.setattr(load, "OVERLOAD_SECONDS", 600)
    app.gate.clear()
    call = await app.start("kv/range", GET)
    await until(lambda: app.load.requests.used)
    call.cancel()
    await until(lambda: not rig.gateway.load.streams.total)
    client = await rig.connect()
    for team, code in ((app, Code.RESOURCE_EXHAUSTED), (other, 0)):
        assert await client.call(HTTP_PATHS["kv/range"], GET, {"token": team.token, "grpc-timeout": "1M"}) == code
    assert limited(caplog, "give up") == ["app"]


@pytest.mark.slow
@both_protocols
@with_rig
async def test_request_buffers_have_shares(rig, protocol, monkeypatch, caplog):
    app, other = await teams_of(rig, protocol)
    monkeypatch.setattr(load, "MAX_RECEIVED_BYTES", 200_000)
    put = pb.PutRequest(key=b"k", value=bytes(6000))
    app.gate.clear()
    await app.start_until_refused("kv/put", put, lambda: app.load.requests.used)
    assert 170_000 < app.load.received_bytes.used < 182_000
    assert (await other.call("kv/put", put), limited(caplog, "request buffers")) == (SERVED, ["app"])


@pytest.mark.slow
@both_protocols
@with_rig
async def test_a_slow_reader_fills_only_its_share_of_the_response_buffers(rig, protocol, monkeypatch, caplog):
    app, other = await teams_of(rig, protocol)
    monkeypatch.setattr(load, "MAX_UNSENT_BYTES", 1_000_000)
    for module in (http2, web):
        monkeypatch.setattr(module, "SLOW_READER_SECONDS", 600)
    # Otherwise the kernel would take the whole response.
    rig.gateway._servers[0].sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    await app.store.set("k", bytes(1_200_000))
    await other.store.set("k", bytes(50_000))
    await app.start("kv/range", GET, reads=False)
    await until(lambda: app.load.unsent_bytes.used)
    assert (await app.call("kv/range", GET), await other.call("kv/range", GET)) == (DROPPED, SERVED)
    assert limited(caplog, "response buffers") == ["app"]


@pytest.mark.slow
@with_rig
async def test_unsent_responses_on_one_connection_count_for_their_own_identities(rig):
    app, other = await teams_of(rig, "grpc")
    client, calls = await rig.connect(consumes=False), []
    for team, size in ((app, 500_000), (other, 200_000)):
        await team.store.set("k", bytes(size))
        calls.append(GrpcCall(client, "kv/range", GET, team.token, True))
        await until(lambda: 0 < team.load.unsent_bytes.used < size + 100 and client.bodies[1])  # noqa: B023
    assert (app.load.unsent_bytes.used // 100_000, other.load.unsent_bytes.used // 100_000) == (4, 2)
    calls[0].cancel()
    await until(lambda: not app.load.unsent_bytes.used)
    assert other.load.unsent_bytes.used == rig.gateway.load.unsent_bytes.total > 100_000


@pytest.mark.slow
@both_protocols
@with_rig
async def test_batches_have_shares(rig, protocol, monkeypatch, caplog):
    app, other = await teams_of(rig, protocol)
    monkeypatch.setattr(load, "MAX_BATCHED_BYTES", 100_000)
    watch = pb.WatchRequest(create_request={"key": bytes(3000)})
    app.gate.clear()
    for _ in range(18):
        await app.start("watch", watch)
    await until(lambda: app.load.batched_bytes.used > 90_000)
    assert (await other.call("watch", watch), limited(caplog, "batches")) == (SERVED, ["app"])


@pytest.mark.slow
@both_protocols
@with_rig
async def test_a_list_overtakes_the_full_queue_of_another_identity(rig, protocol, monkeypatch, caplog):
    async def stall(size):
        await asyncio.Event().wait()

    app, other = await teams_of(rig, protocol)
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 1)
    monkeypatch.setattr(lists, "MAX_QUEUED", 20)
    monkeypatch.setattr(load, "OVERLOAD_SECONDS", 0)
    monkeypatch.setattr(app.load, "wait_to_send_list", stall)
    for team in (app, other):
        for key in ("k1", "k2"):
            await team.store.set(key, "")
    assert await app.start_until_refused("kv/range", LIST, lambda: app.load.short_lists.share.used) == 19
    assert (await other.call("kv/range", LIST), limited(caplog, "range reads")) == (SERVED, ["app"])


@pytest.mark.slow
@both_protocols
@pytest.mark.parametrize("end", ["cancel", "disconnect", "error", "revocation"])
@with_rig
async def test_shares_are_released_however_calls_end(rig, protocol, end, monkeypatch):
    async def failing(*_):
        await app.gate.wait()
        raise InvalidRequest("rejected")

    app, _ = await teams_of(rig, protocol)
    monkeypatch.setattr(load, "OVERLOAD_SECONDS", 0)
    for module in (rpc, web):
        monkeypatch.setattr(module, "RECEIVE_TIMEOUT_SECONDS", 0.01 if end == "error" else 600)
    app.gate.clear()
    if end == "error":
        app.store._execute = failing
    put = pb.PutRequest(key=b"k", value=bytes(6000))
    for path, request in (("kv/put", put), ("watch", CREATE), ("lease/keepalive", pb.LeaseKeepAliveRequest(ID=1))):
        await app.start(path, request)
    await app.start("lock/lock", pb.LockRequest(name=b"l"))
    await until(lambda: rig.gateway.load.streams.total == 4 and app.load.requests.used and app.load.batched_bytes.used)
    incomplete = await app.start("kv/put", put, is_complete=False)
    await until(lambda: incomplete.outcome or app.load.received_bytes.used > 12_000)
    if end == "error":
        app.gate.set()
        await until(lambda: all(call.outcome for call in app.calls))
        if protocol == "grpc":
            incomplete.cancel()  # an HTTP/2 stream is open until both sides have ended it
    elif end == "revocation":
        (rig.folder / "app.key").unlink()
    else:
        for call in app.calls:
            call.cancel() if end == "cancel" else call.transport.abort()
    await until(lambda: not in_use(rig.gateway.load))


@pytest.mark.slow
@with_rig
async def test_calls_that_fail_authentication_share_one_identity(rig, monkeypatch, caplog):
    app, _ = await teams_of(rig, "grpc")
    monkeypatch.setattr(load, "MAX_STREAMS", 20)
    monkeypatch.setattr(load, "MAX_REQUESTS", 20)
    client = await rig.connect()
    for number in range(30):
        client.start(HTTP_PATHS["kv/range"], b"", {"token": f"invented{number}.token"}, end=False)
    await until(lambda: len(client.resets) == 11)
    assert await app.call("watch", CREATE) == SERVED
    assert "limiting unauthenticated access: it holds 19 of 20 open calls" in caplog.text
