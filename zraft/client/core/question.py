"""Finds the attempts that a responding node has lost, by asking it which requests it holds.

A link that responds can still lose single requests, for example when it reconnects. But an attempt without a response
is more often just queued, and retrying it would multiply the load just when the node is behind. So the client asks the
node first. Each link has at most one question:

| state | `is_due` | `id` | ends when |
| --- | --- | --- | --- |
| idle | false | 0 | a scan finds an attempt that is nearly overdue, although a later request has a response |
| due | true | 0 | the core sends the question |
| open | false | its request id | the list arrives, or the question is lost, which counts as an empty list |

At the end of a question, the overdue attempts that are not listed are retried, with a longer delay. The listed ones are
asked about again, because their response can be lost too. The question follows the attempts on the same route, so an
unlisted one will not arrive later. A node lists only what it can still finish, and an older node lists nothing.
"""

from __future__ import annotations

from collections.abc import Container
from math import inf
from typing import TYPE_CHECKING

from zraft.protocol.wire.clients import WATCH_MS

if TYPE_CHECKING:
    from zraft.client.core.link import Call, Link

# Once a later request has a response, an attempt is overdue after this delay, plus an allowance for its size. The delay
# doubles with each retry, because an older node may just be slow to commit. Retries after a rejection or a lost link do
# not double it, since there can be thousands without a leader.
REPEAT_AFTER_SECONDS = 1.0
REPEATED_BYTES_A_SECOND = 50_000
MAX_BACKOFF_FACTOR = 8
QUESTION_SECONDS = 0.5  # the timeout of a question; the first is asked this much earlier, so that it delays no retry
MAX_HELD_SECONDS = 30.0  # then even a listed attempt is retried, in case an actor has lost it
SCAN_EVERY_SECONDS = 0.25  # the interval between scans for overdue attempts
WATCH_SECONDS = WATCH_MS / 1000  # how long a node holds a watch without changes


class Question:
    """The question of one link, which is passed to each method because a reference would form a cycle."""

    def __init__(self) -> None:
        self.is_due = False
        self.id = 0
        self.advanced_at = -inf
        """When the oldest pending call last got a response. While that goes on, later calls are queued, not lost."""
        self._asked_at = 0.0
        self._scan_at = 0.0  # `scan` does nothing before this time

    def scan(self, link: Link, now: float) -> list[Call]:
        """Return the calls that are due for a retry, and schedule a question about others. Scans are rate-limited."""
        if now < self._scan_at:
            return []
        oldest = min(next(iter(calls.values())).sent_at for calls in (link.pending, link.watches) if calls)
        first_question_at = oldest + REPEAT_AFTER_SECONDS - QUESTION_SECONDS
        if now < first_question_at:
            self._scan_at = first_question_at
            return []
        self._scan_at = now + SCAN_EVERY_SECONDS
        latest = now - WATCH_SECONDS - REPEAT_AFTER_SECONDS
        lost = [call for call in link.watches.values() if call.sent_at <= latest]
        # A follower responds to pings itself, so a later response alone does not prove that the question is lost.
        if 0 < self.id < link.reached_id and now - self._asked_at >= QUESTION_SECONDS:
            lost += self.take_lost(link, (), now)
        if not (lost or self.id):
            self.is_due = bool(self._overdue(link, link.reached_id, now, QUESTION_SECONDS))
        return lost

    def on_sent(self, request_id: int, now: float) -> None:
        self.is_due, self.id, self._asked_at = False, request_id, now

    def take_lost(self, link: Link, held: Container[int], now: float) -> list[Call]:
        """End the question, and return the calls that are due for a retry if the node holds these request ids."""
        overdue, self.id = self._overdue(link, self.id, now), 0
        lost = [call for call in overdue if call.request_id not in held or now - call.sent_at >= MAX_HELD_SECONDS]
        for call in lost:
            call.backoff_factor = min(2 * call.backoff_factor, MAX_BACKOFF_FACTOR)
        return lost

    def _overdue(self, link: Link, before_id: int, now: float, within_seconds: float = 0.0) -> list[Call]:
        """Return the attempts before a request id that are overdue, or will be within the given time."""
        if now + within_seconds - self.advanced_at < REPEAT_AFTER_SECONDS:
            return []
        # A silence does not count towards the delay, because a large response may be in transit.
        at = min(now, link.responsive_until) + within_seconds
        return [call for call in link.pending.values() if call.request_id < before_id and call.is_overdue(at)]
