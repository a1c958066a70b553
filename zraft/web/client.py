"""The console's connection to the cluster."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Coroutine, Sequence
from typing import Any

from zraft.client import requests
from zraft.client.adapters import AsyncAdapter
from zraft.client.aio import AsyncClient
from zraft.client.operations import At, Step
from zraft.protocol.kinds import Effect

STATUS_SECONDS = 2.5
"""A node waits up to 2 s for a stalled actor before it responds without that actor's fields."""
OWN_READ_SECONDS = 3.0
"""A read that no node has counted after this time probably failed, and must not cancel out other clients' reads."""


class ConsoleClient(AsyncClient):
    """A client that can poll a single node, and counts its reads so that they can be excluded from the throughput."""

    def __init__(self, endpoints: Sequence[str], timeout: float) -> None:
        super().__init__(endpoints, timeout)
        self._read_times: deque[float] = deque(maxlen=10_000)

    def claim_own_reads(self, counted: int) -> int:
        """Return how many of the reads that a node has just counted are this client's. Each is claimed once."""
        claimed, oldest = 0, time.monotonic() - OWN_READ_SECONDS
        while self._read_times and claimed < counted:
            claimed += self._read_times.popleft() > oldest
        return claimed

    async def node_status(self, endpoint: str) -> dict[str, Any]:
        status = await AsyncAdapter(self).send(At(endpoint, requests.status()), STATUS_SECONDS)
        return {**status, "endpoint": endpoint}

    def _execute(self, step: Step, deadline: float, loop: asyncio.AbstractEventLoop) -> Coroutine[Any, Any, Any]:
        for part in step if isinstance(step, list) else [step]:
            request = part.request if isinstance(part, At) else part
            if isinstance(request, requests.Request) and request.kind.effect is Effect.READ:
                self._read_times.append(time.monotonic())
        return super()._execute(step, deadline, loop)
