"""Serves HTTP/1.1 and gRPC on one port, detecting the protocol from a connection's first bytes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

HTTP2 = b"PRI * HTTP/2"
"""The start of the HTTP/2 connection preface, which gRPC clients send."""

Factory = Callable[[], asyncio.BaseProtocol]


class Front(asyncio.Protocol):
    """Buffers a new connection until its protocol is known, then passes it to the matching server."""

    def __init__(self, http1: Factory, http2: Factory) -> None:
        self._http1 = http1
        self._http2 = http2
        self._transport: asyncio.Transport | None = None
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if len(self._received) < len(HTTP2) and HTTP2.startswith(self._received):
            return
        assert self._transport is not None
        protocol = cast(asyncio.Protocol, (self._http2 if self._received.startswith(HTTP2) else self._http1)())
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._received)
