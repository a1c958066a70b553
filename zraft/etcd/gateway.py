"""Puts the gateway together, and runs it.

aiohttp answers HTTP and grpclib gRPC, both in the event loop of zraft's client, so that the process that takes a
connection also serves it. grpcio would need a port of its own behind the gateway, and a put took as much processor time
with it, or more. protobuf makes the messages of gRPC and the JSON of HTTP, so each method exists once (`api.py`).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import signal
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from aiohttp import web

from zraft import AsyncClient
from zraft.etcd.api import Api
from zraft.etcd.front import Factory, Front
from zraft.etcd.members import Members
from zraft.etcd.rpc import connections
from zraft.etcd.store import Store
from zraft.etcd.web import Web

SHUTDOWN_S = 1.0
"""How long requests that are under way have at the end."""

SAID_EVERY_S = 60.0

log = logging.getLogger(__name__)


class Gateway:
    """An async context manager: it serves while it is entered.

    port: 0: any that is free; then `port` says which. gateways: see `Members`. origins: see `Web`. node: see
    `Store`."""

    def __init__(
        self,
        client: AsyncClient,
        host: str,
        port: int,
        gateways: Mapping[str, str] | None = None,
        origins: Collection[str] = (),
        node: str = "",
    ) -> None:
        self.port = port
        self._client = client
        self._host = host
        self._gateways = gateways or {}
        self._origins = origins
        self._node = node

    async def __aenter__(self) -> Gateway:
        loop = asyncio.get_running_loop()
        store = Store(self._client, self._node)
        self._members = Members(store, self.port, self._gateways)
        api = Api(store, self._members)
        self._runner = web.AppRunner(
            Web(api, self._origins).application(),
            handler_cancellation=True,
            access_log=None,
            shutdown_timeout=SHUTDOWN_S,
        )
        await self._runner.setup()
        http1: Factory | None = self._runner.server
        assert http1 is not None
        self._server = await loop.create_server(partial(Front, http1, connections(api)), self._host, self.port)
        self.port = self._members.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        await self._runner.cleanup()


class LoopErrors:
    """Logs the errors of an event loop, which reports a hundred times a second that it can accept nobody."""

    def __init__(self) -> None:
        self._say_at = 0.0

    def __call__(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if not isinstance(error, OSError) or error.errno not in (errno.EMFILE, errno.ENFILE):
            loop.default_exception_handler(context)
        elif loop.time() >= self._say_at:
            self._say_at = loop.time() + SAID_EVERY_S
            log.warning("too many open files: new clients wait until others disconnect; raise the limit (ulimit -n)")


async def run(gateway: Gateway, client: AsyncClient, on_ready: Callable[[], object]) -> None:
    """Serve until SIGTERM or Ctrl-C."""
    stop = asyncio.Event()
    asyncio.get_running_loop().set_exception_handler(LoopErrors())
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with client, gateway:
        on_ready()
        await stop.wait()
