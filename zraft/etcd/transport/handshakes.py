"""Divides the event loop's time between TLS handshakes and connected clients.

A handshake takes milliseconds of CPU time, so a thousand in a row would delay lease renewals until locks are lost. A
connection's first bytes therefore wait in this queue, and each iteration of the loop starts handshakes for one time
slice. Their later steps run at once: the queue has already spread them out, and they may carry a request.

Invariants:

- A slice is as long as the other work since the previous one, and at least `MIN_SLICE_SECONDS`. So neither side starves
  the other, however busy the gateway is.
- Handshakes start in order of arrival.
- A connection has at most one entry, and none once it is lost, so the connection limit bounds the queue.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from time import monotonic

from zraft.etcd.background import surviving

MIN_SLICE_SECONDS = 0.005


class HandshakeQueue:
    def __init__(self) -> None:
        self._steps: OrderedDict[Callable[[], None], None] = OrderedDict()
        self._is_scheduled = False
        self._other_work_since = 0.0

    def add(self, step: Callable[[], None]) -> None:
        self._steps[step] = None
        self._schedule()

    def discard(self, step: Callable[[], None]) -> None:
        self._steps.pop(step, None)

    def exclude(self, seconds: float) -> None:
        """Do not count a later step of a handshake as other work, or each slice could lengthen the next one."""
        self._other_work_since += seconds

    def _schedule(self) -> None:
        if self._steps and not self._is_scheduled:
            self._is_scheduled = True
            self._other_work_since = monotonic()
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        now = monotonic()
        end = now + max(MIN_SLICE_SECONDS, now - self._other_work_since)
        while self._steps and monotonic() < end:
            step, _ = self._steps.popitem(last=False)
            with surviving("a TLS handshake"):
                step()
        self._is_scheduled = False
        self._schedule()
