"""What the client core remembers of one call, and of one connection to a node."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any

from zraft.client.protocol.session import Session
from zraft.client.requests import Request
from zraft.errors import ZraftError
from zraft.wire import WATCH_MS

OnDone = Callable[[Any, ZraftError | None], None]

# After a send that ZeroMQ refused: how long until the link is tried again, or given up for another.
REFUSED_GRACE_SECONDS = 0.03

# A link that owes answers and is silent for the first is asked for a sign of life; silent for the second, it is passed
# over: its node may be dead, or a large message may be on its way.
PING_AFTER_SECONDS = 0.1
SILENT_AFTER_PING_SECONDS = 0.3

# A link can be alive and have lost a request all the same (a connection that broke and came back). If something that
# was sent later is answered, a copy without an answer for so long is followed by another, a large one after longer. The
# wait doubles with each, for the request may just be slow to commit. Copies that were refused, or lost with their link,
# do not count: where nobody leads there are thousands.
REPEAT_AFTER_SECONDS = 1.0
REPEATED_BYTES_A_SECOND = 50_000
MAX_PATIENCE = 8
SCAN_EVERY_SECONDS = 0.25  # for copies that are overdue

# A watch is answered when there are changes, or after this time without. So its link may be silent for longer.
WATCH_SECONDS = WATCH_MS / 1000
PING_WATCHED_AFTER_SECONDS = 1.0


class Call:
    """One request of the caller, until it is answered.

    Every sending of it is a *copy* with a request id of its own, so that each reply says what became of which copy.
    `doubts` counts the copies that may have taken effect or still may: those that ZeroMQ accepted and no node refused.
    `session` and `number` are set once and stay for every copy (exactly once). `size_bytes`: what it takes in a frame,
    about.
    """

    __slots__ = (
        "deadline",
        "done",
        "doubts",
        "earlier",
        "in_term_id",
        "link",
        "number",
        "on_done",
        "patience",
        "pinned",
        "request",
        "request_id",
        "sent_at",
        "sent_life",
        "session",
        "size_bytes",
    )

    def __init__(self, request: Request, deadline: float, on_done: OnDone, pinned: bool) -> None:
        self.request = request
        self.deadline = deadline
        self.on_done = on_done
        self.pinned = pinned
        """It is for one node and no other."""
        self.size_bytes = len(request.body)
        self.session: Session | None = None
        self.number = 0
        self.done = False
        self.doubts = 0
        self.patience = 1
        """How many times the usual wait for an answer, as it may be slow."""
        # The latest copy: where, until it is answered (of a pinned call also where to), under which id and life, and
        # when it was sent.
        self.link: Link | None = None
        self.request_id = 0
        self.sent_life: int | None = None
        self.sent_at = 0.0
        self.in_term_id = 0
        """The id of the one copy of a read that was sent as READ_IN_TERM, if there was one."""
        # Copies given up for lost, whose answers still count should they come.
        self.earlier: tuple[tuple[Link, int], ...] = ()

    def is_overdue(self, now: float) -> bool:
        """Whether the latest copy was sent so long ago that another should follow."""
        # A pinned call is retried when its frontend restarts. That goes unnoticed if the node had never responded.
        is_free = self.request.repeatable and (not self.pinned or self.sent_life is None)
        wait = REPEAT_AFTER_SECONDS + self.size_bytes // REPEATED_BYTES_A_SECOND
        return is_free and now - self.sent_at >= wait * self.patience

    def withdraw(self) -> None:
        """Wait for no copy any more: an answer that comes all the same does not count."""
        if self.link is not None:
            self.link.forget(self)
        for link, request_id in self.earlier:
            link.lost.pop(request_id, None)
        self.earlier = ()


class Link:
    """One endpoint, and what was heard from it. Times are the caller's monotonic seconds."""

    __slots__ = (
        "connected",
        "dead_until",
        "endpoint",
        "heard_at",
        "is_silent",
        "life",
        "lost",
        "pending",
        "ping_due",
        "ping_sent_at",
        "pinned",
        "pinned_hold_until",
        "quiet_since",
        "reached_id",
        "refused_at",
        "scan_at",
        "trouble",
        "watches",
    )

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.pending: dict[int, Call] = {}
        """Request id -> the call that waits for this answer; in the order of sending."""
        self.watches: dict[int, Call] = {}
        """The same of watches, which are kept apart: they are not owed an answer soon, and take nobody's place."""
        self.lost: dict[int, Call] = {}
        """Copies that were sent again elsewhere or once more."""
        self.pinned: deque[Call] = deque()
        """Calls for this endpoint alone that wait to be sent."""
        self.pinned_hold_until = 0.0
        """They wait at least until then: ZeroMQ refused one. The search for a leader, which may come back to this very
        link at once, does not shorten this."""
        self.life: int | None = None
        """The frontend's life as the last reply told it."""
        self.heard_at = -inf
        self.connected = False
        """ZeroMQ had a connection at some time: a refused send then means that there is none now."""
        self.refused_at: float | None = None
        """When ZeroMQ refused a send; None once it would take one."""
        self.trouble = ""
        """What the node does that lets nobody connect, because of keys; "": nothing is known of that."""
        self.dead_until = 0.0
        self.quiet_since = 0.0
        self.ping_sent_at: float | None = None
        self.ping_due = False
        self.scan_at = 0.0
        self.is_silent = False
        """It did not even answer a ping, and was passed over."""
        self.reached_id = 0
        """Of a request that was answered: what was sent before it has arrived as well, or is lost."""

    def heard(self, now: float) -> None:
        """Note a sign of life."""
        self.begin_waiting(now)
        self.heard_at = now
        self.dead_until = 0.0
        self.refused_at = None
        self.pinned_hold_until = 0.0
        self.connected = True
        self.trouble = ""
        self.is_silent = False

    def begin_waiting(self, now: float) -> None:
        """It owed nothing until now, so its silence before says nothing."""
        self.quiet_since = now
        self.ping_sent_at = None
        self.ping_due = False

    def silence_ends_at(self) -> float:
        """Of a link that owes answers: when it is time for a ping, or to pass it over."""
        if self.ping_sent_at is None:
            is_urgent = self.pending and not self.is_silent
            return self.quiet_since + (PING_AFTER_SECONDS if is_urgent else PING_WATCHED_AFTER_SECONDS)
        return self.ping_sent_at + SILENT_AFTER_PING_SECONDS

    def ignores_ping(self, now: float) -> bool:
        """Whether it owes answers and did not even answer a ping in time. Has one sent when it is time for that."""
        if now < self.silence_ends_at():
            return False
        if self.ping_sent_at is not None:
            return True
        self.ping_sent_at = now
        self.ping_due = True
        return False

    def is_dead(self, now: float) -> bool:
        """Whether it is not worth trying at the moment."""
        return now < self.dead_until

    def may_send(self, now: float) -> bool:
        """Whether ZeroMQ may take a frame: it did not refuse one lately."""
        return self.refused_at is None or now >= self.may_send_at()

    def may_send_at(self) -> float:
        """From when on `may_send`."""
        return 0.0 if self.refused_at is None else self.refused_at + REFUSED_GRACE_SECONDS

    def may_send_pinned_at(self) -> float:
        """From when on a call for this endpoint alone may be sent."""
        return max(self.may_send_at(), self.pinned_hold_until)

    def is_owed(self) -> bool:
        """Whether calls wait to be sent there, or for an answer from there, be it a late one."""
        return bool(self.pending or self.pinned or self.lost or self.watches)

    def calls(self) -> list[Call]:
        """All whose latest copy is here."""
        return [*self.pending.values(), *self.watches.values()]

    def overdue(self, now: float) -> list[Call]:
        """Calls that waited for so long that another copy should follow; looked for now and then."""
        oldest = [next(iter(calls.values())).sent_at for calls in (self.pending, self.watches) if calls]
        if now - min(oldest) < REPEAT_AFTER_SECONDS or now < self.scan_at:
            return []
        self.scan_at = now + SCAN_EVERY_SECONDS
        arrived = [call for call in self.pending.values() if call.request_id < self.reached_id]
        overdue = [call for call in arrived if call.is_overdue(now)]
        for call in overdue:
            call.patience = min(2 * call.patience, MAX_PATIENCE)
        latest = now - WATCH_SECONDS - REPEAT_AFTER_SECONDS
        return overdue + [call for call in self.watches.values() if call.sent_at <= latest]

    def forget(self, call: Call) -> Call | None:
        """Wait no more for the latest copy of `call`; None: nobody did."""
        return self.pending.pop(call.request_id, None) or self.watches.pop(call.request_id, None)

    def set_aside(self, call: Call) -> None:
        """Stop waiting for the latest copy of `call`; should its answer come all the same, it counts."""
        if self.forget(call) is not None:
            self.lost[call.request_id] = call
            call.earlier += ((self, call.request_id),)
