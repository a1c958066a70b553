"""Compressed requests, over gRPC and HTTP."""

import gzip
import tracemalloc
import zlib

import pytest

from tests.unit.etcd.password_rig import with_rig
from tests.unit.etcd.raw_client import PUT, WATCH, until
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.api import MAX_REQUEST_BYTES
from zraft.etcd.auth.authentication import AUTHENTICATE, MAX_PUBLIC_BYTES
from zraft.etcd.errors import Code, EtcdError
from zraft.etcd.load import decompress
from zraft.etcd.transport.web import MAX_BODY_BYTES

GZIP = {"grpc-encoding": "gzip"}
BODY = b'{"key": "aw==", "value": "dg=="}'


def compressed(message):
    data = gzip.compress(message.SerializeToString(), 1)
    return b"\1" + len(data).to_bytes(4, "big") + data


def watch(key):
    return compressed(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))


async def post(rig, body, encoding="gzip", path="kv/put"):
    async with rig.http.post(f"{rig.url}/v3/{path}", data=body, headers={"Content-Encoding": encoding}) as response:
        return (await response.json()).get("code", 0)


def test_no_more_than_the_limit_is_decompressed():
    data = gzip.compress(bytes(4_000_000), 1)
    assert decompress(data, "gzip", 4_000_000) == bytes(4_000_000)
    tracemalloc.start()
    try:
        with pytest.raises(EtcdError, match="larger than max"):
            decompress(data, "gzip", 1000)
        assert tracemalloc.get_traced_memory()[1] < 200_000
    finally:
        tracemalloc.stop()


@with_rig
async def test_grpc_messages_may_be_compressed(rig):
    await rig.start(anonymous="plain")
    client, put = await rig.connect(), pb.PutRequest(key=b"k", value=b"v" * 100_000)
    stream = client.start(WATCH, watch(b"k"), GZIP, end=False)
    await until(lambda: client.bodies[stream])
    assert await client.call(PUT, compressed(put), GZIP) == 0
    await until(lambda: b"v" * 10_000 in client.bodies[stream])
    assert await rig.stores["plain"].get(b"k") == put.value
    assert await client.call(PUT, pb.PutRequest(key=b"k"), GZIP) == 0, "each message has its own flag"
    assert await client.call(PUT, compressed(put), {"grpc-encoding": "snappy"}) == Code.UNIMPLEMENTED
    for path, request in (
        (PUT, compressed(pb.PutRequest(key=b"k", value=bytes(MAX_REQUEST_BYTES)))),
        (WATCH, watch(bytes(100_000))),
        (AUTHENTICATE, compressed(pb.AuthenticateRequest(name="a" * MAX_PUBLIC_BYTES))),
    ):
        assert await client.call(path, request, GZIP) == Code.RESOURCE_EXHAUSTED, path


@with_rig
async def test_http_bodies_may_be_compressed(rig):
    await rig.start(anonymous="plain")
    data = gzip.compress(BODY)
    for body, encoding, code in (
        (data, "GZIP", 0),
        (zlib.compress(BODY), "deflate", 0),
        (zlib.compress(BODY)[2:-4], "deflate", 0),
        (BODY, "utf-8", 0),
        (data, "br", Code.UNIMPLEMENTED),
        (BODY, "gzip", Code.INVALID_ARGUMENT),
        (data[:-1], "gzip", Code.INVALID_ARGUMENT),
        (data + data, "gzip", Code.INVALID_ARGUMENT),
        (gzip.compress(BODY + b" " * MAX_BODY_BYTES, 1), "gzip", Code.RESOURCE_EXHAUSTED),
    ):
        assert await post(rig, body, encoding) == code, (body[:50], encoding)
    assert await rig.stores["plain"].get(b"k") == b"v"
    assert await post(rig, b"", path="lease/leases") == 0
    login = gzip.compress(b"{}" + b" " * MAX_PUBLIC_BYTES)
    assert await post(rig, login, path="auth/authenticate") == Code.RESOURCE_EXHAUSTED


@with_rig
async def test_the_decompressed_size_counts_toward_the_request_buffers(rig, monkeypatch):
    monkeypatch.setattr("zraft.etcd.load.MAX_RECEIVED_BYTES", 50_000)
    await rig.start(anonymous="plain")
    client, put = await rig.connect(), pb.PutRequest(key=b"k", value=bytes(60_000))
    assert await client.call(PUT, compressed(put), GZIP) == Code.RESOURCE_EXHAUSTED
    assert await post(rig, gzip.compress(BODY + b" " * 60_000)) == Code.RESOURCE_EXHAUSTED
