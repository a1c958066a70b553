"""The standard gRPC health service. As in etcd, it reports liveness and does not depend on a quorum."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

# These have the wire format of HealthCheckRequest and HealthCheckResponse, so no generated code is needed.
from google.protobuf.wrappers_pb2 import Int32Value, StringValue

from zraft.etcd.api import Method
from zraft.etcd.errors import Code, EtcdError

SERVING, SERVICE_UNKNOWN = 1, 3


async def _check(service: StringValue, needs_leader: bool) -> Int32Value:
    if service.value:
        raise EtcdError(Code.NOT_FOUND, "unknown service")
    return Int32Value(value=SERVING)


async def _watch(services: AsyncIterator[StringValue], needs_leader: bool) -> AsyncIterator[Int32Value]:
    async for service in services:
        yield Int32Value(value=SERVICE_UNKNOWN if service.value else SERVING)
        await asyncio.Event().wait()  # the status does not change until shutdown ends the stream


# `waits` exempts probes from the request limit: restarting an overloaded gateway would not help.
HEALTH_METHODS = {
    "/grpc.health.v1.Health/Check": Method(StringValue, Int32Value, is_stream=False, answer=_check, waits=True),
    "/grpc.health.v1.Health/Watch": Method(StringValue, Int32Value, is_stream=True, answer=_watch, waits=True),
}
