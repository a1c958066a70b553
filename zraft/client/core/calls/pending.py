"""Tracks pending calls, and chooses the error for those that fail.

A failed write raises `Unavailable` if every attempt was rejected, by ZeroMQ or by a node, before it reached the log.
Otherwise it raises `OutcomeUnknown`. A read has no effect, so it always raises `Unavailable`.
"""

from collections.abc import Callable
from math import inf

from zraft.client.core.calls.call import Call
from zraft.client.core.request_types import failure, invalid
from zraft.client.core.routing.link import Link
from zraft.errors import OutcomeUnknown, PermissionDenied, Unsupported, ZraftError
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import Reason, classify, with_reason
from zraft.protocol.wire.clients import ResponseStatus

CLOSED = "this client is closed"

EXPIRY_SECONDS = 0.01  # the resolution of deadlines; one scan per deadline would take quadratic time
EXPIRY_SECONDS_PER_CALL = 2e-6  # it is coarser if a scan is long, or the scans would use up an overloaded client
SHORTAGE_SECONDS = 2.0  # how long a client may need to find the leader once descriptors are free again


class Calls:
    """The pending calls of one client. `on_late` must fail those whose deadline has passed.

    Attributes:
        live: The calls, in order of submission.
        due_at: When to check for expired deadlines next.
        closed: The reason why new calls are rejected, or "" while the client is open.
    """

    def __init__(self, on_late: Callable[[list[Call], float], None]) -> None:
        self.live: dict[Call, None] = {}
        self.due_at = inf
        self.closed = ""
        self._on_late = on_late

    def add(self, call: Call) -> None:
        self.live[call] = None
        if call.deadline < self.due_at:
            self.due_at = call.deadline

    def end(self, call: Call, is_abandoned: bool = False) -> None:
        """Drop a call and all its attempts. It is never sent again, so its sequence number is settled."""
        call.done = True
        self.live.pop(call, None)
        if call.on_ended is not None:
            call.on_ended(call, is_abandoned)
        if call.session is not None:
            call.session.settle(call.number, is_abandoned)
        if call.link is not None or call.earlier:
            call.withdraw()

    def reject(self, call: Call, text: str, endpoint: str, status: int = ResponseStatus.INVALID) -> None:
        """Fail a call that was rejected permanently as invalid, unauthorized or unsupported."""
        reason = classify(text)
        if status == ResponseStatus.FORBIDDEN:
            self._forbid(call, text, reason)
            return
        if reason is not Reason.UNKNOWN_REQUEST:
            self.end(call)
            call.on_done(None, invalid(call.request.name, text))
            return
        text = f"{endpoint} runs an older version that does not support this request: upgrade it first"
        if call.may_be_applied and call.request.kind == RequestKind.COMMAND:
            self.give_up(call, text)  # an earlier attempt may still take effect under another leader
            return
        self.end(call)
        call.on_done(None, with_reason(Unsupported(f"{call.request.name}: {text}"), reason))

    def _forbid(self, call: Call, text: str, reason: Reason) -> None:
        """Fail a call that the credentials do not allow. This attempt had no effect, but an earlier one may have."""
        if call.session is not None and reason is Reason.DENIED:
            call.on_all_rejected()  # the session has cached this denial as the result of every attempt
        error = self.failure(call, text)
        if type(error) is not OutcomeUnknown:
            error = with_reason(PermissionDenied(f"{call.request.name}: {text}"), reason)
        self.end(call)
        call.on_done(None, error)

    def forbid_endless(self, text: str) -> None:
        """Fail the calls without a deadline, such as watches, because the credentials have been revoked."""
        for call in list(self.live):
            if call.deadline == inf and not call.done:
                self._forbid(call, text, Reason.CREDENTIALS_UNKNOWN)

    def give_up(self, call: Call, text: str, reason: Reason = Reason.OTHER) -> None:
        self.end(call, is_abandoned=True)
        call.on_done(None, with_reason(self.failure(call, text), reason))

    def failure(self, call: Call, text: str) -> ZraftError:
        return failure(call.request, text, call.may_be_applied, self.closed == CLOSED)

    def note_shortage(self, link: Link, last_error: str, now: float) -> None:
        """Blame the timeouts that follow on a lack of descriptors for `link`, rather than on its effects."""
        for call in self.live:
            if call.deadline < now + SHORTAGE_SECONDS and (call.link is link or not call.pinned):
                call.shortage = f"{link.endpoint} {last_error}"

    def tick(self, now: float) -> None:
        late = [call for call in self.live if call.deadline <= now]
        earliest = min((call.deadline for call in self.live if call.deadline > now), default=inf)
        pause_seconds = max(EXPIRY_SECONDS, EXPIRY_SECONDS_PER_CALL * (len(self.live) - len(late)))
        self.due_at = max(earliest, now + pause_seconds) if len(self.live) > len(late) else inf
        if late:
            self._on_late(late, now)
