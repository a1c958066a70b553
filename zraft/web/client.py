"""The console's connection to the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from zraft.client import requests
from zraft.client.aio import AsyncClient
from zraft.client.operations import At, Step
from zraft.client.survey import STATUS_SECONDS
from zraft.wire import RequestKind

_READS = (RequestKind.READ, RequestKind.READ_IN_TERM, RequestKind.READ_HERE)


class ConsoleClient(AsyncClient):
    """A client that can poll a single node, and counts its reads so that they can be excluded from the throughput."""

    reads_sent = 0

    async def node_status(self, endpoint: str) -> dict[str, Any]:
        loop = asyncio.get_running_loop()
        status = await self._running(loop).ask(requests.status(), loop.time() + STATUS_SECONDS, endpoint)
        return {**status, "endpoint": endpoint}

    def _answer(self, step: Step, deadline: float, loop: asyncio.AbstractEventLoop) -> Coroutine[Any, Any, Any]:
        for part in step if isinstance(step, list) else [step]:
            request = part.request if isinstance(part, At) else part
            self.reads_sent += isinstance(request, requests.Request) and request.kind in _READS
        return super()._answer(step, deadline, loop)
