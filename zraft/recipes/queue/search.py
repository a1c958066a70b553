"""Finds an unclaimed queue item at a cost that does not grow with the number of workers on a client.

The workers of one client share a search: they claim one at a time, and only one of the idle ones watches the queue, or
waits for that in the line of idle clients (`line`). The search only proposes candidates. The transaction that
claims an item decides who gets it.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby, islice
from typing import TypeVar
from weakref import WeakValueDictionary

from zraft.client.aio import AsyncClient
from zraft.client.contention import Turn
from zraft.client.sync import Client
from zraft.client.txn import between
from zraft.client.values import ChangeBatch
from zraft.errors import Compacted
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import CLAIMS
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.line import Line
from zraft.recipes.waiting import Deadline

T = TypeVar("T")

PAGE_ITEMS = 16
MAX_SPREAD = 512
KEYS_PER_MISS = 128
"""A failed claim costs about as much as scanning this many keys."""

CHECK_SECONDS = 1.0
"""How often the watching worker checks whether another worker has discarded the view."""

MAX_FIRST_WAIT_SECONDS = 30.0
"""A first wait of up to this long joins the line only after losing an item to another client."""

MAX_PATIENCE_SECONDS = 0.1
"""A client that has lost an item waits as long as two claims take, but at most this long, before it claims the next."""

STALL_SECONDS = 10.0
MAX_VIEW_SECONDS = 60.0
"""Bounds how long a cached view can hide an older item that has become available again."""


@dataclass
class _View:
    """The result of a scan from the head of the queue, updated by a watch."""

    number: int
    expires_at: float
    revision: int = 0
    candidates: dict[bytes, None] = field(default_factory=dict)  # an ordered set of item names
    skipped: int = 0  # claimed items that the scan had to read
    misses: int = 0
    is_complete: bool = False  # the scan reached the end of the queue


class Search:
    """The search of one client in one queue. `items` and `claims` are the prefixes of the queue's keys."""

    _shared: WeakValueDictionary[tuple[int, bytes], Search] = WeakValueDictionary()

    @classmethod
    def of(cls, client: Client | AsyncClient, name: bytes) -> Search:
        return cls._shared.setdefault((id(client), name), cls(client, name))

    def __init__(self, client: Client | AsyncClient, name: bytes) -> None:
        self.items = name + b"/items/"
        self.claims = name + CLAIMS
        self._client = awaited(client)
        self._now = self._client.waiting.now
        self.line = Line(self._client, name, self.items, self.claims)
        self._view: _View | None = None
        self._scans = 0
        self._patience = 0.0  # how long to leave a single new item to the client that won the last one
        self._spread = 1  # among how many of the oldest candidates to choose; grows while other clients win

    async def take(self, claim: Callable[[bytes], Awaitable[T | None]], deadline: Deadline) -> T | None:
        """Call `claim` with item names until it returns something. Return None if no item is available in time."""
        scans_before = self._scans
        is_poll = deadline.remaining < CHECK_SECONDS / 2  # too short to rely on the watch catching up
        with Turn(self._client.turns, STALL_SECONDS) as watching:
            while True:
                with Turn(self._client.turns) as claiming:
                    while True:
                        await claiming.wait(("claim", self.items))
                        view = self._usable_view(scans_before, is_poll) or await self._scan()
                        if not view.candidates:
                            break
                        if (item := await self._try_candidate(view, claim)) is not None:
                            return item
                if deadline.expired:
                    if not is_poll:
                        await self.line.on_timeout()
                    return None
                if await watching.wait(("watch", self.items), self._now() + deadline.remaining):
                    await self._wait(deadline, is_poll)

    def _usable_view(self, scans_before: int, is_poll: bool) -> _View | None:
        view = self._view
        if view is None or self._now() >= view.expires_at:
            return None
        predates_call = view.number <= scans_before
        if predates_call and view.skipped < PAGE_ITEMS:
            return None  # scanning is cheap, and gives the exact order
        if view.candidates:
            return view if view.misses * KEYS_PER_MISS <= view.skipped else None
        return view if view.is_complete and not (predates_call and is_poll) else None

    async def _scan(self) -> _View:
        """Read from the head until there are enough candidates to amortize the cost of the claimed items."""
        self._scans += 1
        view = _View(self._scans, self._now() + MAX_VIEW_SECONDS)
        start = b""
        while not view.is_complete and len(view.candidates) <= view.skipped // 4:
            page = await self._client.range(
                between(self.items + start, prefix_end(self.items)),
                keys_only=True,
                limit=PAGE_ITEMS + self._spread + view.skipped,
            )
            view.revision = view.revision or page.revision
            view.is_complete = not page.more
            if page:
                names = [entry.key.removeprefix(self.items) for entry in page]
                start = names[-1] + b"\0"
                span = between(self.claims + names[0], self.claims + start)
                claims = await self._client.range(span, keys_only=True)
                claimed = {entry.key.removeprefix(self.claims) for entry in claims}
                view.candidates.update({name: None for name in names if name not in claimed})
                view.skipped += len(claimed)
        self._view = view
        return view

    async def _try_candidate(self, view: _View, claim: Callable[[bytes], Awaitable[T | None]]) -> T | None:
        name, began = None, self._now()
        with suppress(IndexError, RuntimeError):  # the watching thread changed the candidates just now
            name = random.choice(list(islice(view.candidates, self._spread)))
        if name is None:
            return None
        try:
            view.candidates.pop(name, None)
            item = await claim(name)
        except BaseException:
            self._view = None  # the item may still be unclaimed, and no change would announce it again
            raise
        if item is None:
            view.misses += 1
            self.line.on_missed()
            self._patience = min(2 * (self._now() - began), MAX_PATIENCE_SECONDS)
            self._spread = min(4 * self._spread, MAX_SPREAD) if view.candidates else 1
        else:
            self._patience, self._spread = 0.0, max(1, self._spread // 2)
        return item

    async def _wait(self, deadline: Deadline, is_poll: bool) -> None:
        """Wait for a while, or until the view has a candidate or needs a new scan."""
        view = self._view
        if view is None or view.candidates or not view.is_complete:
            return
        # A program that creates a `Queue` for each short wait would pay three writes per round for its place.
        is_first_wait = view.number == 1 and not view.misses and self.line.key is None
        try:
            if is_poll or self.line.may_watch or (is_first_wait and deadline.remaining <= MAX_FIRST_WAIT_SECONDS):
                # A watcher whose turns were dissolved must queue again, or every idle worker would end up watching.
                await self._watch(view, min(deadline.remaining, STALL_SECONDS))
            elif await self.line.wait(view.revision, deadline):
                self._spread = max(self._spread, min(self.line.rivals, MAX_SPREAD))
                if view.skipped < PAGE_ITEMS or deadline.remaining < CHECK_SECONDS:
                    self._view = None
                else:  # catching up is cheaper than reading all claimed and delayed items again
                    await self._watch(view, CHECK_SECONDS)
        except BaseException:
            self.line.on_interrupted()
            raise

    async def _watch(self, view: _View, seconds: float) -> None:
        """Follow changes for this long, or until the view has a candidate or needs a new scan."""
        keys = between(self.claims, prefix_end(self.items))
        watch = await self._client.watch(keys, since=view.revision, keys_only=True)
        until = end = self._now() + seconds
        try:
            while view is self._view and len(view.candidates) <= 1:
                end = min(end, self._now() + self._patience) if view.candidates else until
                if (remaining := end - self._now()) <= 0:
                    break
                if (batch := await watch.next_batch(min(remaining, CHECK_SECONDS))) is not None:
                    self._apply(view, batch)
        except Compacted:
            self._view = None
        finally:
            await watch.close()

    def _apply(self, view: _View, batch: ChangeBatch) -> None:
        available: dict[bytes, bool] = {}
        unseen = [change for change in batch.changes if change.revision > view.revision]
        for _, changes in groupby(unseen, key=lambda change: change.revision):
            in_revision: dict[bytes, bool] = {}
            for change in changes:
                is_claim = change.key.startswith(self.claims)
                if is_claim or change.key.startswith(self.items):
                    name = change.key.removeprefix(self.claims if is_claim else self.items)
                    # Adding an item or deleting a claim frees it, unless the same revision claims or deletes it.
                    in_revision[name] = in_revision.get(name, True) and (change.value is None) == is_claim
            available.update(in_revision)
        for name in sorted(available):
            if available[name]:
                view.candidates[name] = None
            else:
                view.candidates.pop(name, None)
        view.revision = max(view.revision, batch.revision)
