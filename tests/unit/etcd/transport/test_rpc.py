"""gRPC, on the same port as HTTP."""

import asyncio
import re
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest
from grpclib import GRPCError, Status
from grpclib.client import Channel, StreamStreamMethod, UnaryUnaryMethod

from zraft.etcd import rpc_pb2
from zraft.etcd.rpc_pb2 import PutRequest, PutResponse, RangeRequest, RangeResponse, WatchRequest, WatchResponse
from zraft.etcd.transport import front


def talk(gateway, conversation):
    async def run():
        async with Channel("127.0.0.1", gateway.port) as channel:
            return await asyncio.wait_for(conversation(channel), 10)

    return asyncio.run(run())


def test_a_watch_reports_puts(gateway):
    async def conversation(channel):
        put = UnaryUnaryMethod(channel, "/etcdserverpb.KV/Put", PutRequest, PutResponse)
        watch = StreamStreamMethod(channel, "/etcdserverpb.Watch/Watch", WatchRequest, WatchResponse)
        async with watch.open() as stream:
            await stream.send_message(WatchRequest(create_request={"key": b"rpc/", "range_end": b"rpc0"}))
            created = await stream.recv_message()
            await put(PutRequest(key=b"rpc/a", value=b"1"))
            update = await stream.recv_message()
            await stream.cancel()
        return created, update

    created, update = talk(gateway, conversation)
    assert created.created
    assert [(event.kv.key, event.kv.value) for event in update.events] == [(b"rpc/a", b"1")]
    assert update.header.revision == update.events[0].kv.mod_revision == created.header.revision + 1


@pytest.mark.slow
def test_a_connection_supports_more_than_100_streams(gateway):
    async def conversation(channel):
        put = UnaryUnaryMethod(channel, "/etcdserverpb.KV/Put", PutRequest, PutResponse)
        watch = StreamStreamMethod(channel, "/etcdserverpb.Watch/Watch", WatchRequest, WatchResponse)
        async with AsyncExitStack() as streams:
            for _ in range(101):
                stream = await streams.enter_async_context(watch.open())
                await stream.send_message(WatchRequest(create_request={"key": b"a"}))
                await stream.recv_message()
                streams.push_async_callback(stream.cancel)
            return await put(PutRequest(key=b"rpc/many", value=b"1"))

    assert talk(gateway, conversation).header.revision


def test_a_watch_reports_progress_when_only_other_keys_changed(gateway):
    async def conversation(channel):
        put = UnaryUnaryMethod(channel, "/etcdserverpb.KV/Put", PutRequest, PutResponse)
        watch = StreamStreamMethod(channel, "/etcdserverpb.Watch/Watch", WatchRequest, WatchResponse)
        async with watch.open() as stream:
            await stream.send_message(WatchRequest(create_request={"key": b"quiet"}))
            await stream.recv_message()
            changed = await put(PutRequest(key=b"other", value=b"1"))
            await stream.send_message(WatchRequest(progress_request={}))
            progress = await stream.recv_message()
            await stream.cancel()
        return changed, progress

    changed, progress = talk(gateway, conversation)
    assert (progress.watch_id, len(progress.events)) == (-1, 0)
    assert progress.header.revision == changed.header.revision


@pytest.mark.parametrize(
    ("path", "request_", "status", "text"),
    [
        ("KV/Range", RangeRequest(), Status.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        ("KV/Range", RangeRequest(key=b"a", revision=10**9), Status.OUT_OF_RANGE, "future revision"),
        ("Auth/AuthEnable", RangeRequest(), Status.UNIMPLEMENTED, "does not support etcdserverpb.Auth/AuthEnable"),
    ],
)
def test_errors_have_their_code_and_text(gateway, path, request_, status, text):
    async def conversation(channel):
        await UnaryUnaryMethod(channel, f"/etcdserverpb.{path}", RangeRequest, RangeResponse)(request_)

    with pytest.raises(GRPCError) as raised:
        talk(gateway, conversation)
    assert raised.value.status == status
    assert text in raised.value.message


@pytest.mark.parametrize("sent", [[b"PRI * HTTP/2.0\r\n"], [b"P", b"RI * HTTP/2.0\r\n"], [b"P", b"OST /v3/kv/put"]])
def test_the_first_bytes_select_the_protocol(sent):
    async def connect():
        connection = front.Front(lambda: http1, lambda: http2, Mock())
        connection.connection_made(Mock())
        for part in sent:
            connection.data_received(part)

    http1, http2 = Mock(), Mock()
    asyncio.run(connect())
    chosen, other = (http2, http1) if b"RI *" in sent[-1] else (http1, http2)
    chosen.data_received.assert_called_once_with(b"".join(sent))
    assert not other.mock_calls


def test_generated_code_matches_the_proto_file():
    source = (Path(rpc_pb2.__file__).parent / "rpc.proto").read_text()
    written = {tuple(field) for field in re.findall(r"^ +(?:repeated )?[\w.]+ (\w+) = (\d+);", source, re.MULTILINE)}
    made = {
        (field.name, str(field.number))
        for message in rpc_pb2.DESCRIPTOR.message_types_by_name.values()
        for field in message.fields
    }
    assert made == written
