"""Decides when the workers of one client ask for an item.

A claim is a log entry even if it finds nothing. With a backlog, every worker should claim at once, without reading
first. With an empty queue, nobody should claim, and one new item should not make every idle worker try. So the workers
of a client share what they know about the queue, which is one of three states:

- *Unknown.* One worker reads the head of the queue, while the others wait for its result.
- *Items expected* (`_expected`). That many workers claim concurrently, and then the state is unknown again.
- *Empty* (`_empty_at`). One worker watches the queue, or waits for that in the line of idle clients (see `line`).

After a successful claim, new calls claim straight away, until the queue seems empty (`_is_busy`). Below feature
level 5 the cluster cannot choose an item, so the workers take turns to read the oldest available one and claim it.

Invariants:

- Only the claim's transaction decides who gets an item. The state saves requests, so threads share it without a lock.
- No item was available at revision `_empty_at`, so a watch from there misses none. `RESCAN_SECONDS` has the exception.
- Every claim follows a sign of an item: a read, a change or a successful claim. Idle workers therefore send none.
- Every call asks the cluster at least once before it returns None.
"""

from __future__ import annotations

from contextlib import ExitStack
from math import inf
from weakref import WeakValueDictionary

from zraft.client.aio import AsyncClient
from zraft.client.contention import Turn
from zraft.client.sync import Client
from zraft.client.txn import between
from zraft.client.waiting import finish
from zraft.errors import Compacted
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import CLAIMS, ITEMS
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.claimer import Claim, Claimer, Miss
from zraft.recipes.queue.line import Line
from zraft.recipes.queue.scan import Scanner
from zraft.recipes.waiting import Deadline

POLL_SECONDS = 0.5
"""A call with a shorter timeout is a *poll*, which takes no place in the line."""

MAX_FIRST_WAIT_SECONDS = 30.0
"""A first wait of up to this long joins the line only after losing an item to another client."""

RESCAN_SECONDS = 60.0
"""For this long after a queue was found empty, equal numbers of items and claims are taken to mean that it still is.

That saves reading all delayed items. It can be wrong only if an operator has deleted items but not their claims."""

HEAD_START_SECONDS = 0.02
"""A client that has lost an item leaves the next single one to the winner for this long.

Otherwise every job of a trickle would cost three claims and move the line."""

STALL_SECONDS = 10.0


class Search:
    """The search of one client in one queue. `items` and `claims` are the prefixes of the queue's keys."""

    _shared: WeakValueDictionary[tuple[int, bytes], Search] = WeakValueDictionary()

    @classmethod
    def of(cls, client: Client | AsyncClient, name: bytes) -> Search:
        return cls._shared.setdefault((id(client), name), cls(client, name))

    def __init__(self, client: Client | AsyncClient, name: bytes) -> None:
        self.items = name + ITEMS
        self.claims = name + CLAIMS
        self._client = awaited(client)
        self._now = self._client.waiting.now
        self.line = Line(self._client, name, self.items, self.claims)
        self._scanner = Scanner(self._client, self.items, self.claims)
        self._expected = 0
        self._empty_at: int | None = None
        self._is_busy = False
        self._was_beaten = False
        self._rescan_at = -inf
        self._lookups = 0  # reads and claims

    async def take(self, claimer: Claimer, deadline: Deadline) -> Claim | None:
        """Claim the oldest available item. Return None if there is none in time."""
        is_poll = deadline.remaining < POLL_SECONDS
        # A mere guess is not worth a new lease, which a quota could also reject.
        has_asked = self._is_busy and claimer.has_spare_lease and claimer.cluster_chooses
        if has_asked and (claim := self.record(await claimer.claim_oldest())) is not None:
            return claim
        while True:
            with ExitStack() as turns:
                if has_asked:
                    watching = turns.enter_context(Turn(self._client.turns, STALL_SECONDS))
                    if not await self._wait_while_empty(watching, deadline, is_poll):
                        return None
                await turns.enter_context(Turn(self._client.turns)).wait(("claim", self.items))
                deadline.raise_if_interrupted()
                if has_asked and self._empty_at is not None:
                    continue
                has_asked = True
                if (claim := await self._try_claim(claimer, turns, is_poll)) is not None:
                    return claim

    def record(self, outcome: Claim | Miss) -> Claim | None:
        """Update the state with the outcome of a claim, and return the claim if it succeeded."""
        self._lookups += 1
        if isinstance(outcome, Claim):
            self._is_busy = True
            self._was_beaten = False
            return outcome
        self._expect(0)
        if outcome.empty_at is not None:
            self._on_empty(outcome.empty_at)
            self._rescan_at = self._now() + RESCAN_SECONDS
        return None

    def _expect(self, count: int) -> None:
        self._expected = count
        self._empty_at = None

    def _on_empty(self, revision: int) -> None:
        self._expected = 0
        self._empty_at = revision
        self._is_busy = False

    async def _try_claim(self, claimer: Claimer, turns: ExitStack, is_poll: bool) -> Claim | None:
        cluster_chooses = claimer.cluster_chooses
        was_expected = self._expected > 0
        names = []
        if not (cluster_chooses and was_expected):
            names = await self._read(needs_names=not cluster_chooses, must_be_exact=is_poll or was_expected)
        if cluster_chooses and (was_expected or self._expected > 0):
            self._expected -= 1
            if self._expected > 0:  # the last worker keeps its turns, or the next would count the same item again
                turns.close()
            claim = self.record(await claimer.claim_oldest())
            if was_expected and self._expected <= 0:  # the queue is probably empty, and a read costs less than a claim
                self._is_busy = False
        elif names:
            self._expected = 0
            claim = self.record(await claimer.claim_named(names[0]))
        elif was_expected:
            claim = None
        else:
            return None
        if claim is None:
            self._was_beaten = True
            self.line.on_missed()
        return claim

    async def _read(self, needs_names: bool, must_be_exact: bool) -> list[bytes]:
        """Update the state from the queue's keys, and return the names of the available items that were read."""
        self._lookups += 1
        head = await self._scanner.read_page()
        names = head.available
        if head.surplus > 0:
            counts_suffice = not needs_names
        else:
            counts_suffice = head.surplus == 0 and not must_be_exact and self._now() < self._rescan_at
        if counts_suffice:
            count = max(head.surplus, len(names))
        else:
            names = await self._scanner.find_available(head)
            count = len(names)
            self._rescan_at = -inf if names or head.surplus else self._now() + RESCAN_SECONDS
        if count:
            self._expect(count)
        else:
            self._on_empty(head.revision)
        return names

    async def _wait_while_empty(self, watching: Turn, deadline: Deadline, is_poll: bool) -> bool:
        """Return whether an item may be available before the deadline. This is the only place where a call idles."""
        while self._empty_at is not None:
            if deadline.expired:
                if not is_poll:
                    await self.line.on_timeout()
                return False
            with deadline.interruptible(watching.interrupt):
                has_turn = await watching.wait(("watch", self.items), self._now() + deadline.remaining)
            if has_turn:
                await self._wait(deadline, is_poll)
        return True

    async def _wait(self, deadline: Deadline, is_poll: bool) -> None:
        """Watch the queue or wait in the line, for a few seconds at most."""
        if (revision := self._empty_at) is None:
            return
        # A program that creates a `Queue` for each short wait would pay three writes per round for its place.
        is_first_wait = self._lookups == 1 and self.line.key is None
        try:
            if is_poll or self.line.may_watch or (is_first_wait and deadline.remaining <= MAX_FIRST_WAIT_SECONDS):
                await self._watch(revision, deadline)
            elif await self.line.wait(revision, deadline):
                self._empty_at = None
        except BaseException:
            if not deadline.is_interrupted:  # otherwise the caller leaves the line
                self.line.on_interrupted()
            raise

    async def _watch(self, revision: int, deadline: Deadline) -> None:
        """Follow the changes after `revision` until they make an item available."""
        # The workers of a client take turns to watch. If a turn lasts too long, the others stop waiting for it, and one
        # of them watches too (see `zraft.client.contention`). Without this time limit, all would end up watching.
        turn = Deadline(min(deadline.remaining, STALL_SECONDS))
        watch = await self._client.watch(between(self.claims, prefix_end(self.items)), since=revision, keys_only=True)
        try:
            while self._empty_at is not None and not turn.expired:
                with deadline.interruptible(lambda: finish(watch.close())):
                    batch = await watch.next_batch(turn.remaining)
                if batch is None:
                    break
                count = self._scanner.count_available(batch.changes)
                yields = count == 1 and self._was_beaten
                if yields and (later := await watch.next_batch(min(HEAD_START_SECONDS, turn.remaining))) is not None:
                    count = self._scanner.count_available([*batch.changes, *later.changes])
                    batch = later
                if count:
                    self._expect(count)
                elif self._empty_at is not None:
                    self._empty_at = batch.revision
        except Compacted:
            self._empty_at = None
        finally:
            await watch.close()
