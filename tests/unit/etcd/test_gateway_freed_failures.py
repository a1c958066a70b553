"""The gateway collects garbage rarely, so a failed call must not leave its request in a reference cycle."""

import asyncio
import gc
import json
from contextlib import closing
from itertools import product
from types import FrameType

import aiohttp
import pytest
from google.protobuf.json_format import ParseDict

from tests.unit.etcd.http_client import http_request
from tests.unit.etcd.memory_client import MemoryClient
from tests.unit.etcd.raw_client import RawClient
from zraft.errors import Closed, PermissionDenied, QuotaExceeded, Unavailable
from zraft.etcd.api import HTTP_PATHS
from zraft.etcd.errors import Code, EtcdError
from zraft.etcd.gateway import Gateway

KEY = {"key": "YQ=="}
CALLS = {
    "put": ("kv/put", KEY, QuotaExceeded, Code.RESOURCE_EXHAUSTED),
    "txn": ("kv/txn", {"success": [{"request_put": KEY}]}, Unavailable, Code.UNAVAILABLE),
    "range": ("kv/range", KEY, PermissionDenied, Code.PERMISSION_DENIED),
    "serializable range": ("kv/range", {**KEY, "serializable": True, "revision": 999}, None, Code.OUT_OF_RANGE),
    "delete": ("kv/deleterange", KEY, Unavailable, Code.UNAVAILABLE),
    "grant": ("lease/grant", {"TTL": 60}, QuotaExceeded, Code.RESOURCE_EXHAUSTED),
    "keepalive": ("lease/keepalive", {"ID": 7}, PermissionDenied, Code.PERMISSION_DENIED),
    "watch": ("watch", {"create_request": KEY}, Closed, Code.UNAVAILABLE),
    "lock": ("lock/lock", {"name": "YQ==", "lease": 7}, None, Code.UNKNOWN),
    "invalid": ("kv/txn", {"success": [{"request_put": KEY}] * 128}, None, Code.INVALID_ARGUMENT),
}


def remains():
    """Return the errors, and the gateway's frames, that only the garbage collector can free."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        frames = [each for each in gc.garbage if type(each) is FrameType and "/zraft/etcd/" in each.f_code.co_filename]
        return [repr(each) for each in (*frames, *(each for each in gc.garbage if isinstance(each, EtcdError)))]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.fixture
def no_collector():
    gc.collect()
    gc.disable()
    yield
    gc.enable()


async def over_grpc(gateway, path, fields):
    request = ParseDict(fields, gateway._api.methods[HTTP_PATHS[path]].request())
    client = RawClient(consumes=True)
    transport, _ = await asyncio.get_running_loop().create_connection(lambda: client, "127.0.0.1", gateway.port)
    with closing(transport):
        return await client.call(HTTP_PATHS[path], request)


async def over_http(gateway, path, fields):
    _, body = await asyncio.to_thread(http_request, gateway, f"/v3/{path}", json.dumps(fields))
    return body.get("code") or body["error"]["code"]


async def over_websocket(gateway, path, fields):
    url = f"http://127.0.0.1:{gateway.port}/v3/{path}"
    async with aiohttp.ClientSession() as session, session.ws_connect(url) as socket:
        await socket.send_json(fields)
        return (await socket.receive_json())["error"]["code"]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "call"), [*product(CALLS, (over_grpc, over_http)), ("watch", over_websocket)])
def test_a_failed_call_leaves_no_garbage(no_collector, name, call):
    path, fields, error, code = CALLS[name]

    async def fail(*_):
        raise error("refused")

    async def scenario():
        async with Gateway(store := MemoryClient(), "127.0.0.1", 0) as gateway:
            assert await over_grpc(gateway, "kv/put", KEY) == 0
            if error:
                store._execute = fail
            for _ in range(2):  # the last call may not have ended yet
                assert await call(gateway, path, fields) == code
            assert remains() == []

    asyncio.run(scenario())
