"""etcd's API over gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Any

from google.protobuf.empty_pb2 import Empty
from grpclib import GRPCError, Status
from grpclib.const import Cardinality, Handler
from grpclib.protocol import H2Protocol
from grpclib.server import Server, Stream
from h2.settings import SettingCodes

from zraft.etcd.api import Api, Method
from zraft.etcd.errors import EtcdError

UNSUPPORTED = {
    "etcdserverpb.Auth": "AuthEnable AuthDisable UserAdd UserGet UserList UserDelete "
    "UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission "
    "RoleRevokePermission",
    "etcdserverpb.Cluster": "MemberAdd MemberRemove MemberUpdate MemberPromote",
    "etcdserverpb.Maintenance": "Hash HashKV Snapshot Downgrade",
}
"""Unsupported etcd methods. They are listed because clients cannot parse grpclib's response to an unknown method."""


MAX_STREAMS = 2**31 - 1
"""The stream limit per connection. grpclib's default of 100 is too low for clients that use one stream per watch."""


def connections(api: Api) -> Callable[[], H2Protocol]:
    """Return the protocol factory for gRPC connections."""
    server = Server([Rpc(api)])

    def connection() -> H2Protocol:
        made = server._protocol_factory()  # grpclib has no public equivalent
        return _Connection(made.handler, made.config, made.h2_config)

    return connection


class _Connection(H2Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.connection._connection.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: MAX_STREAMS})
        self.connection.flush()


class Rpc:
    """Adapts the API to grpclib's service interface."""

    def __init__(self, api: Api) -> None:
        self._api = api

    def __mapping__(self) -> dict[str, Handler]:
        """Return the handlers by gRPC path. Called by grpclib."""
        offered = {
            path: Handler(
                _stream(method) if method.is_stream else _unary(method),
                Cardinality.STREAM_STREAM if method.is_stream else Cardinality.UNARY_UNARY,
                method.request,
                method.response,
            )
            for path, method in self._api.methods.items()
        }
        names = [f"{service}/{name}" for service, names in UNSUPPORTED.items() for name in names.split()]
        return offered | {
            f"/{name}": Handler(_unimplemented(name), Cardinality.UNARY_UNARY, Empty, Empty) for name in names
        }


def _unimplemented(name: str) -> Callable[[Stream[Any, Any]], Awaitable[None]]:
    async def refuse(stream: Stream[Any, Any]) -> None:
        raise GRPCError(Status.UNIMPLEMENTED, f"zraft-etcd does not support {name}")

    return refuse


def _unary(method: Method) -> Callable[[Stream[Any, Any]], Awaitable[None]]:
    async def answer(stream: Stream[Any, Any]) -> None:
        request = await stream.recv_message()
        if request is None:
            return
        try:
            await stream.send_message(await method.answer(request, "hasleader" in (stream.metadata or {})))
        except EtcdError as error:
            raise _as_grpc(error) from None

    return answer


def _stream(method: Method) -> Callable[[Stream[Any, Any]], Awaitable[None]]:
    async def answer(stream: Stream[Any, Any]) -> None:
        needs_leader = "hasleader" in (stream.metadata or {})
        async with aclosing(method.answer(_requests(stream), needs_leader)) as answers:
            try:
                async for each in answers:
                    await stream.send_message(each)
            except EtcdError as error:
                raise _as_grpc(error) from None

    return answer


async def _requests(stream: Stream[Any, Any]) -> AsyncIterator[Any]:
    async for request in stream:
        yield request


def _as_grpc(error: EtcdError) -> GRPCError:
    return GRPCError(Status(int(error.code)), error.message)
