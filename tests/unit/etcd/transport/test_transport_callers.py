"""Under overload, connections are served round robin, so each one must reach the client as a caller of its own."""

import asyncio
import http.client
from contextlib import closing

import pytest
from grpclib.client import Channel, UnaryUnaryMethod

from tests.unit.etcd.http_client import post
from tests.unit.etcd.memory_client import MemoryClient
from zraft.etcd.rpc_pb2 import RangeRequest, RangeResponse
from zraft.flow.callers import CALLER


@pytest.fixture
def callers(monkeypatch):
    """The caller of each request for the key `who`."""
    seen, execute = [], MemoryClient._execute

    def record(client, step, *arguments):
        if b"who" in getattr(step, "body", b""):
            seen.append(CALLER.get())
        return execute(client, step, *arguments)

    monkeypatch.setattr(MemoryClient, "_execute", record)
    return seen


def check_two_callers(callers):
    first, second = callers[:2]
    assert callers == [first, second] * 2 and len({None, first, second}) == 3


@pytest.mark.parametrize("range_end", [b"", b"whp"], ids=["get", "list"])
def test_each_grpc_connection_is_a_caller(gateway, callers, range_end):
    async def read():
        async with Channel("127.0.0.1", gateway.port) as one, Channel("127.0.0.1", gateway.port) as other:
            for channel in [one, other] * 2:
                method = UnaryUnaryMethod(channel, "/etcdserverpb.KV/Range", RangeRequest, RangeResponse)
                await method(RangeRequest(key=b"who", range_end=range_end))

    asyncio.run(read())
    check_two_callers(callers)


def test_each_http_connection_is_a_caller(gateway, callers):
    def connect():
        return closing(http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=10))

    with connect() as one, connect() as other:
        for connection in [one, other] * 2:
            post(connection, "kv/range", key="d2hv")
    check_two_callers(callers)
