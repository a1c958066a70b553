"""Gateway startup and shutdown.

aiohttp serves JSON and nghttp2 carries gRPC, both in the zraft client's event loop. Both use protobuf messages, so each
method is implemented once, in `api.py`.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import logging
import signal
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from aiohttp import web

from zraft import AsyncClient
from zraft.etcd.api import Api
from zraft.etcd.front import Factory, Front
from zraft.etcd.health import HEALTH_METHODS
from zraft.etcd.load import Load
from zraft.etcd.members import MemberDirectory
from zraft.etcd.rpc import RpcServer
from zraft.etcd.store import GatewayStore
from zraft.etcd.web import Web

SHUTDOWN_S = 5.0
"""The grace period for requests in progress at shutdown."""

BACKLOG = 1024
"""After a restart, all clients connect at once."""

LOG_INTERVAL_S = 60.0

log = logging.getLogger(__name__)


class Gateway:
    """An async context manager that serves the etcd API.

    Args:
        client: The client for the zraft cluster.
        host: The address to listen on.
        port: The port to listen on. 0 picks a free port and stores it in `port`.
        gateways: Gateway URLs by node id, for the member list.
        origins: The allowed CORS origins, or "*" for all.
        node: The node id to report in response headers. Defaults to the first node that responds.
    """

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
        self.load = Load()
        self._client = client
        self._host = host
        self._gateways = gateways or {}
        self._origins = origins
        self._node = node

    async def __aenter__(self) -> Gateway:
        loop = asyncio.get_running_loop()
        store = GatewayStore(self._client, self._node)
        self._members = MemberDirectory(store, self.port, self._gateways)
        api = Api(store, self._members)
        self._runner = web.AppRunner(
            Web(api, self._origins, self.load).application(),
            handler_cancellation=True,
            access_log=None,
            shutdown_timeout=SHUTDOWN_S / 2,  # aiohttp waits twice
        )
        await self._runner.setup()
        http1: Factory | None = self._runner.server
        assert http1 is not None
        self._rpc = RpcServer(api.methods | HEALTH_METHODS, self.load)
        front = partial(Front, http1, self._rpc.connection, self.load.connections)
        self._server = await loop.create_server(front, self._host, self.port, backlog=BACKLOG)
        self.port = self._members.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        await asyncio.gather(self._runner.cleanup(), self._rpc.shut_down(SHUTDOWN_S))
        for transport in list(self.load.connections.open):
            transport.abort()


class LoopErrors:
    """An event loop exception handler that rate-limits "too many open files", which asyncio logs in floods."""

    def __init__(self) -> None:
        self._next_log_at = 0.0

    def __call__(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if not isinstance(error, OSError) or error.errno not in (errno.EMFILE, errno.ENFILE):
            loop.default_exception_handler(context)
        elif loop.time() >= self._next_log_at:
            self._next_log_at = loop.time() + LOG_INTERVAL_S
            log.warning("too many open files: new clients wait until others disconnect; raise the limit (ulimit -n)")


async def run(gateway: Gateway, client: AsyncClient, on_ready: Callable[[], object]) -> None:
    """Serve until SIGTERM or Ctrl-C."""
    stop = asyncio.Event()
    asyncio.get_running_loop().set_exception_handler(LoopErrors())
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with client, gateway:
        # At the default threshold, the objects of requests in progress trigger collections that free nothing.
        gc.freeze()
        gc.set_threshold(10_000)
        on_ready()
        await stop.wait()
