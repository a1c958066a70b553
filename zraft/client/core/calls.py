"""Tracks pending calls, and chooses the error for those that fail.

A failed write raises `Unavailable` if every attempt was rejected, by ZeroMQ or by a node, before it reached the log.
Otherwise it raises `OutcomeUnknown`. A read has no effect, so it always raises `Unavailable`.
"""

from __future__ import annotations

from math import inf

from zraft.client.core.link import Call, Link
from zraft.client.requests import COMMAND, failure
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, QuotaExceeded, Unsupported, ZraftError
from zraft.protocol.permissions import NEEDS_LEVEL_3, PERMISSION_DENIED
from zraft.protocol.wire.clients import ResponseStatus

CLOSED = "this client is closed"

UNKNOWN_TO_OLD_NODES = ("no request of kind ", "unknown query ")
"""The prefixes of the messages with which a node rejects a request from a newer version."""

EXPIRY_SECONDS = 0.01  # the resolution of deadlines; one scan per deadline would take quadratic time
SHORTAGE_SECONDS = 2.0  # how long a client may need to find the leader once descriptors are free again


class Calls:
    """The pending calls of one client.

    Attributes:
        live: The calls, in order of submission.
        next_expiry: When to check for expired deadlines next.
        closed: The reason why new calls are rejected, or "" while the client is open.
    """

    def __init__(self) -> None:
        self.live: dict[Call, None] = {}
        self.next_expiry = inf
        self.closed = ""

    def add(self, call: Call) -> None:
        self.live[call] = None
        if call.deadline < self.next_expiry:
            self.next_expiry = call.deadline

    def end(self, call: Call) -> None:
        """Drop a call and all its attempts. It is never sent again, so its sequence number is settled."""
        call.done = True
        self.live.pop(call, None)
        if call.session is not None:
            call.session.settle(call.number)
        if call.link is not None or call.earlier:
            call.withdraw()

    def refuse(self, call: Call, text: str, endpoint: str = "", status: int = ResponseStatus.INVALID) -> None:
        """Fail a call that was rejected permanently as invalid, unauthorized or unsupported."""
        if status == ResponseStatus.FORBIDDEN:
            self._forbid(call, text)
            return
        if text.startswith(UNKNOWN_TO_OLD_NODES):
            text = f"{endpoint} runs an older version that does not support this request: upgrade it first"
        elif call.request.kind != COMMAND or status != ResponseStatus.REFUSED:
            self.end(call)
            error = QuotaExceeded if text.startswith("quota exceeded") else InvalidRequest
            if text.startswith(PERMISSION_DENIED):  # one command of a batch
                error = PermissionDenied
            call.on_done(None, error(f"{call.request.name}: {text}"))
            return
        call.attempts_in_doubt -= 1
        if call.attempts_in_doubt and call.request.kind == COMMAND:
            self.give_up(call, text)  # an earlier attempt may still take effect under another leader
            return
        self.end(call)
        call.on_done(None, Unsupported(f"{call.request.name}: {text}"))

    def _forbid(self, call: Call, text: str) -> None:
        """Fail a call that the credentials do not allow. This attempt had no effect, but an earlier one may have."""
        call.attempts_in_doubt -= 1
        if call.session is not None and text.startswith(PERMISSION_DENIED) and not text.endswith(NEEDS_LEVEL_3):
            call.attempts_in_doubt = 0  # the session has cached this denial as the result of every attempt
        error = self.failure(call, text)
        self.end(call)
        call.on_done(None, error if type(error) is OutcomeUnknown else PermissionDenied(f"{call.request.name}: {text}"))

    def give_up(self, call: Call, reason: str) -> None:
        self.end(call)
        call.on_done(None, self.failure(call, reason))

    def failure(self, call: Call, reason: str) -> ZraftError:
        return failure(call.request, reason, call.attempts_in_doubt > 0, self.closed == CLOSED)

    def note_shortage(self, link: Link, last_error: str, now: float) -> None:
        """Blame the timeouts that follow on a lack of descriptors for `link`, rather than on its effects."""
        for call in self.live:
            if call.deadline < now + SHORTAGE_SECONDS and (call.link is link or not call.pinned):
                call.shortage = f"{link.endpoint} {last_error}"

    def take_late(self, now: float) -> list[Call]:
        """Return the calls whose deadline has passed. The caller must fail them."""
        late = [call for call in self.live if call.deadline <= now]
        earliest = min((call.deadline for call in self.live if call.deadline > now), default=inf)
        self.next_expiry = max(earliest, now + EXPIRY_SECONDS) if len(self.live) > len(late) else inf
        return late
