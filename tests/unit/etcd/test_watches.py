"""Watches whose cluster answers late, or not at all."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from grpclib import GRPCError, Status

from tests.unit.etcd.memory_client import MemoryClient, api_of
from zraft.client.values import ChangeBatch
from zraft.etcd import watches
from zraft.etcd.rpc import Rpc
from zraft.etcd.rpc_pb2 import WatchRequest
from zraft.etcd.store import GatewayStore


class Call:
    """A watch over gRPC, as the server sees it."""

    def __init__(self, metadata):
        self.metadata = metadata
        self.send_message = AsyncMock()

    async def __aiter__(self):
        yield WatchRequest(create_request={"key": b"quiet"})
        await asyncio.Event().wait()


def test_a_watch_that_requires_a_leader_fails_without_one(monkeypatch):
    monkeypatch.setattr(watches, "SILENCE_S", 0.1)  # `MemoryClient` does not answer idle watches

    def wait(metadata, seconds):
        watch = Rpc(api_of(MemoryClient())).__mapping__()["/etcdserverpb.Watch/Watch"]
        return asyncio.wait_for(watch.func(Call(metadata)), seconds)

    with pytest.raises(GRPCError) as raised:
        asyncio.run(wait({"hasleader": "true"}, 10))
    assert (raised.value.status, raised.value.message) == (Status.UNAVAILABLE, "etcdserver: no leader")
    with pytest.raises(asyncio.TimeoutError):
        asyncio.run(wait({}, 0.5))


class LateWatch:
    """A watch at revision 5 whose progress responses lag: the first reports revision 7, the second 9."""

    revision = 5

    def __init__(self):
        self.is_asked = asyncio.Event()
        self.request_progress = self.is_asked.set
        self.close = AsyncMock()

    async def next_batch(self, _):
        await self.is_asked.wait()
        self.is_asked.clear()
        self.revision += 2
        return ChangeBatch([], self.revision)


def ask_for_progress(watch, count):
    """Request progress while the cluster is at revision 9, and return the stream's first `count` responses."""

    async def requests():
        yield WatchRequest(create_request={"key": b"a"})
        yield WatchRequest(progress_request={})
        await asyncio.Event().wait()

    async def run():
        client = MemoryClient()
        client.revision = AsyncMock(return_value=9)
        client.watch = AsyncMock(return_value=watch)
        responses = watches.WatchStream(GatewayStore(client), False).responses(requests())
        return [await anext(responses) for _ in range(count)]

    return asyncio.run(asyncio.wait_for(run(), 10))


def test_progress_is_requested_again_after_a_stale_response():
    created, progress = ask_for_progress(LateWatch(), 2)
    assert created.created
    assert (progress.watch_id, progress.header.revision) == (watches.NO_WATCH, 9)


def test_a_stream_fails_if_one_of_its_watches_fails():
    watch = LateWatch()
    watch.next_batch = AsyncMock(side_effect=RuntimeError("a mistake"))
    with pytest.raises(RuntimeError, match="a mistake"):
        ask_for_progress(watch, 2)
