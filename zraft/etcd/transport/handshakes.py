"""Divides the event loop's time between TLS handshakes and connected clients.

A handshake takes milliseconds of CPU time, so a thousand in a row would delay lease renewals until locks are lost. A
connection therefore alternates between waiting for its client and waiting in this queue, until it is established,
rejected or closed. Each iteration of the loop runs queued steps for one time slice.

Invariants:

- A slice is as long as the other work since the previous one, and at least `MIN_SLICE_SECONDS`. So neither side starves
  the other, however busy the gateway is.
- Handshakes in progress go first, or none would complete until all have started. New ones start in order of arrival.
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

    def add(self, step: Callable[[], None], is_new: bool) -> None:
        self._steps[step] = None
        self._steps.move_to_end(step, last=is_new)
        self._schedule()

    def discard(self, step: Callable[[], None]) -> None:
        self._steps.pop(step, None)

    def _schedule(self) -> None:
        if self._steps and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run, monotonic())

    def _run(self, scheduled_at: float) -> None:
        now = monotonic()
        end = now + max(MIN_SLICE_SECONDS, now - scheduled_at)
        while self._steps and monotonic() < end:
            step, _ = self._steps.popitem(last=False)
            with surviving("a TLS handshake"):
                step()
        self._is_scheduled = False
        self._schedule()
