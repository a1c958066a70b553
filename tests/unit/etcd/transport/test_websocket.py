"""Streams of the JSON API over WebSocket."""

import asyncio
import base64

import aiohttp
import pytest

from tests.unit.etcd.password_rig import OK, with_rig
from tests.unit.etcd.raw_client import until
from zraft.auth import directory
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.errors import Code
from zraft.etcd.transport.websocket import MAX_MESSAGE_BYTES

pytestmark = pytest.mark.slow

KEY = base64.b64encode(b"k").decode()
CREATE = {"create_request": {"key": KEY}}


async def connect(rig, path="watch", **options):
    return await rig.http.ws_connect(f"{rig.url}/v3/{path}", **options)


async def ask(socket, request):
    await socket.send_json(request)
    return (await socket.receive_json())["result"]


async def refusal(rig, path="watch", **options):
    with pytest.raises(aiohttp.WSServerHandshakeError) as raised:
        await connect(rig, path, **options)
    return raised.value.status


@with_rig
async def test_a_client_can_keep_sending_on_a_watch_stream(rig):
    await rig.start(anonymous="plain")
    socket = await connect(rig)
    await socket.send_str("\r\n")
    assert (await ask(socket, CREATE))["created"]
    assert await rig.json("kv/put", pb.PutRequest(key=b"k")) == OK
    changed = (await socket.receive_json())["result"]
    assert changed["events"][0]["kv"]["key"] == KEY
    progress = await ask(socket, {"progress_request": {}})
    assert (progress["watch_id"], progress["header"]) == ("-1", changed["header"])
    longest = {"key": base64.b64encode(b"a" * 4096).decode(), "range_end": base64.b64encode(b"b" * 4096).decode()}
    assert (await ask(socket, {"create_request": longest}))["watch_id"] == "1"
    await socket.send_bytes(b'{"cancel_request": {}}\n')
    assert (await socket.receive_json())["result"]["canceled"]
    await socket.close()
    assert socket.close_code == aiohttp.WSCloseCode.OK
    await until(lambda: not rig.gateway.load.streams.total)


@with_rig
async def test_the_other_streams_are_served_but_unary_methods_are_not(rig):
    await rig.start(anonymous="plain")
    assert await rig.json("lease/grant", pb.LeaseGrantRequest(ID=7, TTL=60)) == OK
    renewals = await connect(rig, "lease/keepalive")
    assert [(await ask(renewals, {"ID": 7}))["TTL"] for _ in range(2)] == ["60", "60"]
    assert await rig.json("election/campaign", pb.CampaignRequest(name=b"k", lease=7, value=b"k")) == OK
    leaders = await connect(rig, "election/observe", autoping=False)
    assert (await ask(leaders, {"name": KEY}))["kv"]["value"] == KEY
    await leaders.ping()  # the handler no longer reads requests
    assert (await leaders.receive()).type == aiohttp.WSMsgType.PONG
    assert await refusal(rig, "kv/range") == 501


@pytest.mark.parametrize(("requests", "is_answered"), [(400, True), (2000, False)])
@with_rig
async def test_pings_are_answered_while_a_bounded_number_of_requests_wait(rig, monkeypatch, requests, is_answered):
    await rig.start(anonymous="plain")
    quorum, read = asyncio.Event(), rig.stores["plain"].range

    async def read_with_quorum(*args, **kwargs):
        await quorum.wait()
        return await read(*args, **kwargs)

    monkeypatch.setattr(rig.stores["plain"], "range", read_with_quorum)
    monkeypatch.setattr("zraft.etcd.batches.MAX_BATCH_BYTES", 1)  # so that the requests wait in the WebSocket
    socket = await connect(rig, autoping=False)
    await socket.send_json(CREATE)
    for _ in range(requests):
        await socket.send_json({"cancel_request": {"watch_id": 9}})
    await socket.ping()
    first = asyncio.create_task(socket.receive())
    assert bool((await asyncio.wait([first], timeout=30 if is_answered else 0.1))[0]) == is_answered
    quorum.set()
    assert {(await first).type, (await socket.receive()).type} == {aiohttp.WSMsgType.PONG, aiohttp.WSMsgType.TEXT}


@with_rig
async def test_a_token_selects_the_identity_until_its_password_changes(rig, caplog):
    await rig.start(anonymous="plain")
    token = await rig.login()
    await connect(rig, protocols=[token])
    assert token not in caplog.text
    sockets = [await connect(rig, protocols=["Bearer", token]), await connect(rig, headers={"Authorization": token})]
    assert sockets[0].protocol == "Bearer"
    for socket in sockets:
        assert (await ask(socket, CREATE))["created"]
    assert await rig.served_as(token) == ["app"]
    for socket in sockets:
        assert (await socket.receive_json())["result"]["events"]
    directory.set_password(rig.folder, "app", "new")
    for socket in sockets:
        assert (await socket.receive()).type in (aiohttp.WSMsgType.CLOSED, aiohttp.WSMsgType.ERROR)


@with_rig
async def test_the_rules_for_origins_and_open_calls_apply(rig, monkeypatch):
    monkeypatch.setattr("zraft.etcd.load.MAX_STREAMS", 1)
    await rig.start(anonymous="plain")
    assert await refusal(rig, origin="https://other.test") == 403
    socket = await connect(rig, origin="https://allowed.test")
    assert await refusal(rig) == 429
    assert (await ask(socket, CREATE))["created"]


@with_rig
async def test_bad_messages_end_the_stream(rig):
    await rig.start(anonymous="plain")
    socket = await connect(rig)
    await socket.send_str("{")
    assert (await socket.receive_json())["error"]["grpc_code"] == Code.INVALID_ARGUMENT
    assert (await socket.receive()).type == aiohttp.WSMsgType.CLOSE
    socket = await connect(rig)
    await socket.send_str("{}" + " " * MAX_MESSAGE_BYTES)
    assert (await socket.receive()).data == aiohttp.WSCloseCode.MESSAGE_TOO_BIG


@with_rig
async def test_a_client_that_stops_reading_is_counted_and_disconnected(rig, monkeypatch, caplog):
    monkeypatch.setattr("zraft.etcd.transport.web.SLOW_READER_SECONDS", 0.02)
    await rig.start(anonymous="plain")
    load, socket = rig.gateway.load, await connect(rig)
    assert (await ask(socket, CREATE))["created"]
    socket._conn.transport.pause_reading()
    for _ in range(8):
        await rig.stores["plain"].set(b"k", bytes(1_000_000))
    await until(lambda: load.unsent_bytes.total)
    monkeypatch.setattr("zraft.etcd.load.MAX_UNSENT_BYTES", 0)
    await until(lambda: not load.streams.total)
    assert "slow client" in caplog.text


@with_rig
async def test_a_shutdown_ends_open_websockets_at_once(rig, monkeypatch):
    monkeypatch.setattr("zraft.etcd.gateway.SHUTDOWN_SECONDS", 600)
    await rig.start(anonymous="plain")
    socket = await connect(rig)
    assert (await ask(socket, CREATE))["created"]
    await asyncio.wait_for(rig.gateway._runners.pop().cleanup(), 30)
    assert (await socket.receive()).type != aiohttp.WSMsgType.TEXT
