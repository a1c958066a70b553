"""Cancellation, flow control, load shedding and shutdown, over real connections."""

import asyncio
import base64
import gc
import json
import random
from functools import wraps
from unittest.mock import AsyncMock, patch

import ngh2
import pytest

from tests.unit.etcd.http_client import http_request
from tests.unit.etcd.memory_client import MemoryClient, intercept
from tests.unit.etcd.raw_client import PUT, RANGE, WATCH, RawClient, framed, until
from zraft.client.adapters import AsyncAdapter
from zraft.errors import Unavailable
from zraft.etcd import load
from zraft.etcd.errors import Code, no_leader
from zraft.etcd.gateway import Gateway
from zraft.etcd.rpc_pb2 import (
    DeleteRangeRequest,
    LockRequest,
    LockResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    TxnRequest,
    UnlockRequest,
    WatchRequest,
)
from zraft.etcd.transport import front, http2, rpc, web
from zraft.protocol.kinds import RequestKind

pytestmark = pytest.mark.slow

OK = 0
SMALL, LARGE = PutRequest(key=b"a"), PutRequest(key=b"a", value=bytes(500_000))
GET, CREATE = RangeRequest(key=b"a"), WatchRequest(create_request={"key": b"a"})
HEALTH = "/grpc.health.v1.Health/Check"
LOCK, UNLOCK = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"


class Rig:
    """A gateway and its clients in one event loop. Puts wait while `gate` is clear."""

    async def run(self, scenario):
        store, self.gate, self.transports = MemoryClient(), asyncio.Event(), []
        self.gate.set()
        execute, self.store = store._execute, store

        async def gated_put(step):
            await self.gate.wait()
            return await execute(step)

        intercept(store, RequestKind.WRITE, gated_put)
        async with Gateway(store, "127.0.0.1", 0) as self.gateway:
            self.load = used = self.gateway.load
            self.client = await self.connect()
            try:
                assert await self.client.call(PUT, SMALL) == OK
                await scenario
            finally:
                self.gate.set()
                for transport in self.transports:
                    transport.abort()
            await until(lambda: not used.connections.open and not used.streams.total)
            await until(lambda: (used.requests.total, used.received_bytes.total, used.unsent_bytes.total) == (0, 0, 0))

    async def connect(self, consumes=True):
        client = RawClient(consumes)
        await asyncio.get_running_loop().create_connection(lambda: client, "127.0.0.1", self.gateway.port)
        self.transports.append(client.transport)
        return client

    async def send(self, data):
        reader, self.writer = await asyncio.open_connection("127.0.0.1", self.gateway.port)
        self.transports.append(self.writer.transport)
        self.writer.write(data)
        return reader

    async def http_put(self, size=0):
        body = json.dumps({"key": "YQ==", "value": base64.b64encode(bytes(size)).decode()})
        return (await asyncio.to_thread(http_request, self.gateway, "/v3/kv/put", body))[0].status

    def replace(self, path, answer):
        methods = self.gateway._api.methods
        methods[path] = methods[path]._replace(handler=answer, start=None)


@pytest.fixture
def rig(caplog):
    yield Rig()
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def scenario(test):
    """Run an async test, and check that it leaks no resource and logs no traceback."""

    @wraps(test)
    def run(rig, **arguments):
        asyncio.run(rig.run(test(rig, **arguments)))

    return run


def post(path, body):
    return b"POST /v3/%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (path, len(body), body)


@pytest.mark.parametrize(
    ("path", "body", "headers", "code"),
    [
        (HEALTH, bytes(5), {}, OK),
        (HEALTH, SMALL, {}, Code.NOT_FOUND),
        ("/etcdserverpb.KV/RangeStream", GET, {}, Code.UNIMPLEMENTED),
        (PUT, b"\1\0\0\0\1x", {"grpc-encoding": "gzip"}, Code.INVALID_ARGUMENT),
        (WATCH, b"\1\0\0\0\1x", {"grpc-encoding": "snappy"}, Code.UNIMPLEMENTED),
        (PUT, b"\0\xff\0\0\0", {}, Code.RESOURCE_EXHAUSTED),
        (PUT, b"", {}, Code.INTERNAL),
        (PUT, b"\0\0\0\0\2x", {}, Code.INTERNAL),
        (PUT, b"\0\0\0\0\1\xff", {}, Code.INTERNAL),
        (PUT, SMALL, {"grpc-timeout": "soon"}, Code.INTERNAL),
        (PUT, SMALL, {"grpc-timeout": "0n"}, Code.DEADLINE_EXCEEDED),
        (WATCH, CREATE, {"grpc-timeout": "10m"}, Code.DEADLINE_EXCEEDED),
        (PUT, SMALL, {"content-type": "application/json"}, Code.INVALID_ARGUMENT),
    ],
)
@scenario
async def test_unusual_requests_get_a_status_and_leave_the_connection_usable(rig, path, body, headers, code):
    rig.gate.clear()
    assert await rig.client.call(path, body, headers) == code
    assert await rig.client.call(RANGE, GET) == OK


@scenario
async def test_requests_read_together_with_their_cancellation_return_their_window(rig, monkeypatch):
    monkeypatch.setattr(http2, "CONNECTION_WINDOW_BYTES", 100_000)
    client, choose = await rig.connect(), random.Random(1).choice
    body = framed(PutRequest(key=b"a", value=bytes(1000)))
    for _ in range(40):  # more cancellations than nghttp2 tolerates by default
        assert await client.call(PUT, body) == OK
        for _ in range(40):
            stream = client.start(choose([PUT, WATCH, "/un/known"]), choose([body, body[:-1]]), end=choose([0, 1]) == 1)
            client.session.reset_stream(stream)
            client.flush()
    assert await client.call(PUT, LARGE) == OK
    assert (rig.load.streams.total, rig.load.received_bytes.total, client.goaways) == (0, 0, 0)


@scenario
async def test_a_handler_gets_a_request_larger_than_the_window_and_the_leader_flag(rig):
    async def put(request, needs_leader):
        seen.append((len(request.value), needs_leader))
        return PutResponse()

    seen = []
    rig.replace(PUT, put)
    assert await rig.client.call(PUT, PutRequest(value=bytes(1536 * 1024)), {"hasleader": "true"}) == OK
    assert await rig.client.call(PUT, SMALL) == OK
    assert seen == [(1536 * 1024, True), (0, False)]


@scenario
async def test_a_successful_call_ends_with_both_trailers_of_etcd(rig):
    stream = rig.client.start(PUT, SMALL)
    assert await rig.client.status(stream) == OK
    assert list(rig.client.headers[stream].items())[-2:] == [(b"grpc-status", b"0"), (b"grpc-message", b"")]


@pytest.mark.thorough
@scenario
async def test_a_connection_carries_1000_half_closed_watches(rig):
    streams = [rig.client.start(WATCH, CREATE) for _ in range(1000)]
    await until(lambda: all(rig.client.bodies[stream] for stream in streams))
    assert await rig.client.call(PUT, PutRequest(key=b"a", value=b"news")) == OK
    await until(lambda: all(b"news" in rig.client.bodies[stream] for stream in streams))


@scenario
async def test_flow_control_pauses_a_stream_in_both_directions(rig):
    async def echo(requests, needs_leader):
        async for request in requests:
            yield request

    rig.replace(WATCH, echo)
    client = await rig.connect(consumes=False)
    body = framed(WatchRequest(create_request={"key": bytes(100_000)})) * 50
    stream = client.start(WATCH, body)
    await until(lambda: rig.load.unsent_bytes.total and not client.session.stream_remote_window_size(stream))
    assert await rig.client.call(PUT, LARGE) == OK
    assert rig.load.unsent_bytes.total < 100_000
    assert rig.load.received_bytes.total < 2 * http2.STREAM_WINDOW_BYTES
    for each in (0, stream):
        client.session.set_local_window_size(2**30, stream_id=each)
    client.flush()
    assert await client.status(stream) == OK
    assert client.bodies[stream] == body


@scenario
async def test_requests_before_a_clients_goaway_are_answered(rig):
    assert await rig.client.call(PUT, LARGE) == OK
    stream = rig.client.start(RANGE, GET)
    rig.client.session.send_goaway()
    rig.client.flush()
    assert await rig.client.status(stream) == OK
    await until(lambda: rig.client.closed)


@pytest.mark.usefixtures("stall_free_clock")
@scenario
async def test_the_last_response_survives_frames_that_arrive_after_it_was_sent(rig):
    assert await rig.client.call(PUT, LARGE) == OK
    rig.client.transport.pause_reading()
    stream = rig.client.start(RANGE, GET)
    for each in (0, stream):
        rig.client.session.set_local_window_size(2**30, stream_id=each)
    rig.client.session.send_goaway()
    rig.client.flush()
    await until(lambda: rig.load.handled[RANGE, OK])
    await asyncio.sleep(0.05)
    rig.client.session.ping()  # a closed socket would respond with a TCP reset
    rig.client.flush()
    rig.client.transport.resume_reading()
    await until(lambda: rig.client.closed)
    assert rig.client.headers[stream].get(b"grpc-status") == b"0"


@pytest.mark.usefixtures("stall_free_clock")
@scenario
async def test_shutdown_completes_requests_and_ends_watches(rig):
    rig.gate.clear()
    put, watch = rig.client.start(PUT, SMALL), rig.client.start(WATCH, CREATE)
    http_put = asyncio.create_task(rig.http_put())
    http_watch = await rig.send(post(b"watch", b'{"create_request":{"key":"YQ=="}}'))
    await until(lambda: (rig.load.requests.total, rig.load.streams.total) == (2, 4))
    stopping = asyncio.create_task(rig.gateway.__aexit__())
    assert await rig.client.status(watch) == Code.UNAVAILABLE
    assert rig.client.goaways == 2
    await http_watch.read()
    rig.gate.set()
    assert (await rig.client.status(put), await http_put) == (OK, 200)
    await stopping


@scenario
async def test_excess_requests_are_rejected_but_probes_are_not(rig, monkeypatch):
    monkeypatch.setattr(load, "MAX_REQUESTS", 1)
    rig.gate.clear()
    first = rig.client.start(PUT, SMALL)
    assert await rig.client.call(PUT, SMALL) == Code.RESOURCE_EXHAUSTED
    assert await rig.http_put() == 429
    assert await rig.client.call(HEALTH, bytes(5)) == OK
    rig.gate.set()
    assert (await rig.client.status(first), await rig.http_put()) == (OK, 200)


@scenario
async def test_expired_requests_count_as_load_and_shed_only_short_timeouts(rig, monkeypatch):
    monkeypatch.setattr(load, "MAX_ABANDONED", 1)
    monkeypatch.setattr(load, "OVERLOAD_SECONDS", 600)
    rig.gate.clear()
    first = rig.client.start(PUT, SMALL)
    assert await rig.client.call(RANGE, GET, {"grpc-timeout": "1M"}) == OK
    rig.client.session.reset_stream(first)
    assert await rig.client.call(RANGE, GET, {"grpc-timeout": "1H"}) == OK
    assert await rig.client.call(RANGE, GET, {"grpc-timeout": "1M"}) == Code.RESOURCE_EXHAUSTED
    rig.gate.set()
    await until(lambda: not rig.load.requests.total)
    assert await rig.client.call(RANGE, GET, {"grpc-timeout": "1M"}) == OK


@scenario
async def test_excess_streams_are_refused(rig, monkeypatch):
    monkeypatch.setattr(load, "MAX_STREAMS", 1)
    first, second = rig.client.start(WATCH, CREATE), rig.client.start(WATCH, CREATE)
    await until(lambda: rig.client.resets)
    assert rig.client.resets == {second: ngh2.ErrorCode.REFUSED_STREAM}
    rig.client.session.reset_stream(first)
    third = rig.client.start(WATCH, CREATE)
    await until(lambda: rig.client.bodies[third])


@pytest.mark.parametrize("protocol", ["grpc", "json"])
@scenario
async def test_lock_waiters_that_use_all_streams_do_not_block_the_unlock(rig, monkeypatch, protocol):
    monkeypatch.setattr(load, "MAX_STREAMS", 1)
    holder = rig.client.start(LOCK, LockRequest(name=b"l"))
    assert await rig.client.status(holder) == OK
    key = LockResponse.FromString(bytes(rig.client.bodies[holder][5:])).key
    waiter, refused = (rig.client.start(LOCK, LockRequest(name=b"l")) for _ in range(2))
    await until(lambda: refused in rig.client.resets)
    if protocol == "grpc":
        assert await rig.client.call(UNLOCK, UnlockRequest(key=key)) == OK
    else:
        response = await rig.send(post(b"lock/unlock", b'{"key":"%b"}' % base64.b64encode(key)))
        assert b" 200 " in await response.readline()
    assert await rig.client.status(waiter) == OK


@scenario
async def test_short_calls_beyond_their_reserve_of_streams_are_refused(rig, monkeypatch):
    monkeypatch.setattr(load, "MAX_STREAMS", 1)
    monkeypatch.setattr(load, "MAX_REQUESTS", 2)
    *incomplete, refused = (rig.client.start(PUT, b"", end=False) for _ in range(4))
    await until(lambda: rig.client.resets)
    assert rig.client.resets == {refused: ngh2.ErrorCode.REFUSED_STREAM}
    rig.client.session.reset_stream(incomplete[0])
    assert await rig.client.call(PUT, SMALL) == OK


@scenario
async def test_full_request_buffers_reject_only_large_requests(rig, monkeypatch):
    monkeypatch.setattr(load, "MAX_RECEIVED_BYTES", 0)
    assert (await rig.client.call(PUT, LARGE), await rig.http_put(10_000)) == (Code.RESOURCE_EXHAUSTED, 429)
    assert (await rig.client.call(PUT, SMALL), await rig.http_put()) == (OK, 200)
    monkeypatch.setattr(load, "MAX_RECEIVED_BYTES", 500_117)  # for one request, unless the rejected ones still count
    assert (await rig.client.call(PUT, LARGE), await rig.http_put(10_000)) == (OK, 200)


@scenario
async def test_a_slow_reader_is_disconnected_only_when_the_buffers_are_full(rig, monkeypatch):
    monkeypatch.setattr(http2, "SLOW_READER_SECONDS", 0.01)
    assert await rig.client.call(PUT, LARGE) == OK
    slow = await rig.connect(consumes=False)
    slow.start(RANGE, GET)
    await until(lambda: rig.load.unsent_bytes.total)
    await asyncio.sleep(0.05)
    assert not slow.closed
    monkeypatch.setattr(load, "MAX_UNSENT_BYTES", 100_000)
    await until(lambda: slow.closed and not rig.load.unsent_bytes.total)


@scenario
async def test_full_response_buffers_drop_large_responses(rig, monkeypatch):
    monkeypatch.setattr(load, "MAX_UNSENT_BYTES", 100_000)
    monkeypatch.setattr(http2, "SLOW_READER_SECONDS", 600)
    assert await rig.client.call(PUT, LARGE) == OK
    slow = await rig.connect(consumes=False)
    slow.start(RANGE, GET)
    await until(lambda: rig.load.unsent_bytes.total)
    assert await rig.client.call(RANGE, GET) == Code.UNAVAILABLE
    assert await rig.client.call(RANGE, RangeRequest(key=b"absent")) == OK
    slow.transport.abort()
    await until(lambda: not rig.load.unsent_bytes.total)
    assert await rig.client.call(RANGE, GET) == OK


@scenario
async def test_a_slow_json_reader_is_disconnected(rig, monkeypatch, caplog):
    monkeypatch.setattr(load, "MAX_UNSENT_BYTES", 100_000)
    monkeypatch.setattr(web, "SLOW_READER_SECONDS", 0.01)
    assert await rig.client.call(PUT, LARGE) == OK
    await rig.send(post(b"kv/range", b'{"key":"YQ=="}') * 100)
    await until(lambda: len(rig.load.connections.open) == 1 and "slow client" in caplog.text)


@pytest.mark.usefixtures("stall_free_clock")
@scenario
async def test_incomplete_requests_time_out(rig, monkeypatch):
    for module in (rpc, web):
        monkeypatch.setattr(module, "RECEIVE_TIMEOUT_SECONDS", 0.01)
    assert await rig.client.call(PUT, framed(SMALL)[:-1], end=False) == Code.DEADLINE_EXCEEDED
    assert b" 504 " in await (await rig.send(post(b"kv/put", b"{}")[:-1])).readline()
    monkeypatch.setattr(front, "RECEIVE_TIMEOUT_SECONDS", 0.01)
    assert await (await rig.send(b"")).read() == b""
    assert await rig.client.call(PUT, SMALL) == OK


@scenario
async def test_a_new_connection_replaces_an_idle_one_but_not_a_watch(rig):
    rig.load.connections.limit = 2
    watch = rig.client.start(WATCH, CREATE)
    await until(lambda: rig.client.bodies[watch])
    idle = await rig.connect()
    assert await idle.call(RANGE, GET) == OK
    assert await rig.http_put() == 200
    await until(lambda: idle.closed)
    assert await rig.client.call(RANGE, GET) == OK


@pytest.mark.thorough
@scenario
async def test_corrupted_frames_affect_only_their_connection(rig):
    class Recorder(bytearray):
        write = bytearray.extend

    recorded, rng = RawClient(True), random.Random(2)
    recorded.connection_made(Recorder())
    for path, body in [(PUT, SMALL), (WATCH, CREATE), ("/un/known", GET)] * 2:
        recorded.start(path, body)
    for _ in range(300):
        data = bytearray(recorded.transport)
        data[rng.randrange(len(front.HTTP2), len(data))] = rng.choice([0, 1, 3, 7, rng.randrange(256)])
        reader = await rig.send(data)
        await reader.read(1)
        rig.writer.close()
    assert await rig.client.call(PUT, SMALL) == OK


@pytest.mark.parametrize(
    ("path", "message"),
    [
        (PUT, SMALL),
        (PUT, PutRequest(key=b"a", prev_kv=True)),
        (RANGE, GET),
        ("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"a")),
        ("/etcdserverpb.KV/Txn", TxnRequest(success=[{"request_put": SMALL}])),
    ],
)
@scenario
async def test_a_frequent_call_needs_no_task(rig, path, message):
    with patch.object(rpc.RpcCall, "_run") as run:
        assert await rig.client.call(path, message, {"grpc-timeout": "1H"}) == OK
    assert not run.called
    assert rig.load.handled[path, OK] == 1 + (path == PUT)


@pytest.mark.usefixtures("stall_free_clock")
@scenario
async def test_a_direct_call_expires_and_is_withdrawn_from_the_client(rig, monkeypatch):
    monkeypatch.setattr(load, "OVERLOAD_SECONDS", 0.05)
    rig.gate.clear()
    with patch.object(rig.store, "cancel", wraps=rig.store.cancel) as cancel:
        assert await rig.client.call(PUT, SMALL, {"grpc-timeout": "150m"}) == Code.DEADLINE_EXCEEDED
        await until(lambda: not rig.load.requests.total)
    assert cancel.call_count == 1


@scenario
async def test_a_direct_call_reports_the_errors_of_the_cluster_and_of_the_leader_check(rig, monkeypatch):
    assert await rig.client.call(PUT, PutRequest(key=b"a", lease=7)) == Code.NOT_FOUND
    assert await rig.client.call(PUT, PutRequest(key=bytes(5000))) == Code.INVALID_ARGUMENT
    monkeypatch.setattr(rig.gateway._api._store.leader, "require", AsyncMock(side_effect=no_leader()))
    assert await rig.client.call(PUT, SMALL, {"hasleader": "true"}) == Code.UNAVAILABLE


@pytest.mark.parametrize(("congested_seconds", "code"), [(600, OK), (-1, Code.UNAVAILABLE)])
@scenario
async def test_a_direct_get_that_times_out_is_repeated_in_congestion(rig, monkeypatch, congested_seconds, code):
    async def fail_once(step):
        rig.store._execute = execute
        raise Unavailable("timed out")

    monkeypatch.setattr("zraft.etcd.reader.CONGESTED_SECONDS", congested_seconds)
    assert await rig.client.call(RANGE, GET) == OK
    execute = rig.store._execute
    intercept(rig.store, RequestKind.READ, fail_once)
    assert await rig.client.call(RANGE, GET) == code


@scenario
async def test_a_direct_call_that_a_restored_cluster_serves_has_its_id_and_term(rig, monkeypatch):
    rig.gate.clear()
    stream = rig.client.start(PUT, SMALL)
    await until(lambda: rig.load.requests.total)
    rig.store.report = {"cluster_id": "00000000000000aa", "term": 9}
    monkeypatch.setattr(AsyncAdapter, "cluster_id", 0xAA)
    rig.gate.set()
    assert await rig.client.status(stream) == OK
    header = PutResponse.FromString(bytes(rig.client.bodies[stream][5:])).header
    assert (header.cluster_id, header.raft_term) == (0xAA, 9)


@scenario
async def test_a_failed_direct_call_is_freed_without_the_garbage_collector(rig):
    def calls():
        return sum(type(each) is rpc.RpcCall for each in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = calls()
        for _ in range(5):
            assert await rig.client.call(PUT, PutRequest(key=b"a", lease=7)) == Code.NOT_FOUND
        assert calls() <= before + 1  # the last stream may still be open
    finally:
        gc.enable()


@scenario
async def test_direct_calls_resume_the_term_polls_once_rejected_credentials_are_valid_again(rig):
    store = rig.gateway._api._store
    store._terms.leave(store.adapter)
    assert await rig.client.call(PUT, SMALL) == OK
    assert store._terms._next is not None
