"""Decides which of several queues a worker claims from: the `Search` of a `QueueGroup`.

The queues that have jobs take turns, so none starves. A worker that comes for a job first counts those of the queues
that are believed to be empty. If all are, it waits, and each queue gets a long poll for a hint. The waiters share the
polls, and the last one cancels them: a hint for a busy worker would delay that job for the idle ones.

Invariants:

- As in `search`, only the claim's transaction decides who gets a job, so threads share the numbers without a lock.
- No wake-up is lost. A worker joins the waiters before it looks at the numbers, and whoever leaves wakes the next one,
  which takes a further job or renews the polls.
- Every call counts all queues before it returns None.
"""

import os
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from math import inf

from zraft.client.long_poll import submit
from zraft.client.waiting import Signal
from zraft.errors import ZraftError
from zraft.recipes import waiting
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue import hints
from zraft.recipes.queue.claimer import Claim, Claimer
from zraft.recipes.waiting import Deadline

TURN_SECONDS = 0.1
"""How long a worker may go on with the jobs of one queue. That takes one request for each, and a change takes two."""


class Rotation:
    """The search in the queues with these full names. `client` has no namespace."""

    def __init__(self, client: RecipeClient, queues: Sequence[bytes]) -> None:
        self._client = client
        self._now = client.waiting.now
        self._queues = queues
        self._turn = 0
        self._expected = dict.fromkeys(queues, 0)
        self._polls: dict[bytes, list[Callable[[], None]]] = {}  # each with what cancels it, once it is sent
        self._pid = os.getpid()
        self._counted_at = -inf
        self._waiters: deque[Signal] = deque()
        self._errors: list[ZraftError] = []

    async def take(self, claimers: Mapping[bytes, Claimer], deadline: Deadline) -> Claim | None:
        """Claim the first job of the next queue that has one. Return None if there is none in time."""
        if self._pid != os.getpid():  # a forked child has neither the polls nor the other waiters
            self._pid, self._polls, self._waiters = os.getpid(), {}, deque()
        if not deadline.expired and self._now() >= self._counted_at + TURN_SECONDS:
            await self._count([each for each in self._queues if not self._expected[each] and each not in self._polls])
        while queue := await self._wait(deadline):
            if claim := await self._claim(claimers, queue, deadline):
                return claim
        await self._count(self._queues)
        while queue := self._next():
            if claim := await self._claim(claimers, queue, deadline):
                return claim
        return None

    async def _claim(self, claimers: Mapping[bytes, Claimer], queue: bytes, deadline: Deadline) -> Claim | None:
        claim = await claimers[queue].claim(deadline)
        if claim is None:
            self._expected[queue] = 0
        return claim

    async def _count(self, queues: Sequence[bytes]) -> None:
        self._counted_at = self._now()
        if queues:
            self._expected.update(zip(queues, await hints.count_each(self._client, queues), strict=True))

    def _next(self) -> bytes | None:
        """Return the next queue that is expected to have a job, and use that up."""
        first = self._turn
        for index in range(first, first + len(self._queues)):
            queue = self._queues[index % len(self._queues)]
            if (expected := self._expected[queue]) > 0:
                self._expected[queue], self._turn = expected - 1, (index + 1) % len(self._queues)
                return queue
        return None

    async def _wait(self, deadline: Deadline) -> bytes | None:
        """Like `_next`, but wait for a hint. Return None at the deadline."""
        try:
            while not deadline.expired:
                self._waiters.append(signal := self._client.waiting.signal())
                try:
                    if queue := self._next():
                        return queue
                    with suppress(IndexError):
                        raise self._errors.pop()
                    self._poll()
                    with deadline.interruptible(signal.set):
                        await signal.wait(min(deadline.remaining, waiting.SILENCE_SECONDS))
                finally:
                    with suppress(ValueError):
                        self._waiters.remove(signal)
            return None
        finally:
            if not self._waiters:
                self._cancel_polls()
            self._wake()  # also one that has joined in the meantime

    def _wake(self) -> None:
        with suppress(IndexError):
            self._waiters.popleft().set()

    def _poll(self) -> None:
        for queue in self._queues:
            cancels: list[Callable[[], None]] = []
            if self._polls.setdefault(queue, cancels) is cancels:  # first, because the response removes it
                ends_at = self._now() + hints.WAIT_SECONDS
                request, deadline = hints.poll_request(queue, ends_at), ends_at + waiting.MIN_REQUEST_SECONDS
                cancels.append(submit(self._client.root, request, deadline, partial(self._on_hint, queue)))

    def _cancel_polls(self) -> None:
        with suppress(KeyError):
            while True:
                for cancel in self._polls.popitem()[1]:
                    cancel()

    def _on_hint(self, queue: bytes, count: int, error: ZraftError | None) -> None:
        if error is None:
            self._expected[queue] = max(count, self._expected[queue])
        elif self._waiters:
            self._errors[:] = [copy(error)]
        self._polls.pop(queue, None)
        self._wake()
