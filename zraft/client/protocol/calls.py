"""The calls that are not over yet, and what each is told in the end.

What a failed call may say follows from its copies: if each was refused by ZeroMQ or by a node that surely did not
append it, `Unavailable`; else `OutcomeUnknown`. A read has no effect: always `Unavailable`.
"""

from __future__ import annotations

from math import inf

from zraft.client.protocol.link import Call
from zraft.client.requests import COMMAND, failure
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, Unsupported, ZraftError
from zraft.wire import ReplyStatus

CLOSED = "this client is closed"

UNKNOWN_TO_OLD_NODES = ("no request of kind ", "unknown query ")
"""How a node's refusal begins where a later version would answer."""

EXPIRY_SECONDS = 0.01  # deadlines are kept to this: looking over all calls for each one's instant would be quadratic


class Calls:
    """`live`: the calls, in the order in which they came. `next_expiry`: before then no deadline passes. `closed`: why
    no more are taken; "": they are."""

    def __init__(self) -> None:
        self.live: dict[Call, None] = {}
        self.next_expiry = inf
        self.closed = ""

    def add(self, call: Call) -> None:
        self.live[call] = None
        if call.deadline < self.next_expiry:
            self.next_expiry = call.deadline

    def end(self, call: Call) -> None:
        """Forget a call and all its copies. Its number, if it has one, is settled: no copy will be sent any more."""
        call.done = True
        self.live.pop(call, None)
        if call.session is not None:
            call.session.settle(call.number)
        if call.link is not None or call.earlier:
            call.withdraw()

    def refuse(self, call: Call, text: str, endpoint: str = "", status: int = ReplyStatus.INVALID) -> None:
        """End a call that was refused for good: it is wrong, or the node at `endpoint`, or a member, is too old."""
        if status == ReplyStatus.FORBIDDEN:
            self._forbid(call, text)
            return
        if text.startswith(UNKNOWN_TO_OLD_NODES):
            text = f"{endpoint} runs an older version, which cannot do this: upgrade it first"
        elif call.request.kind != COMMAND or status != ReplyStatus.REFUSED:
            self.end(call)
            call.on_done(None, InvalidRequest(f"{call.request.name}: {text}"))
            return
        call.doubts -= 1
        if call.doubts and call.request.kind == COMMAND:
            self.give_up(call, text)  # while an earlier copy may still take effect, with another leader
            return
        self.end(call)
        call.on_done(None, Unsupported(f"{call.request.name}: {text}"))

    def _forbid(self, call: Call, text: str) -> None:
        """End it: the client's key does not allow it (any more). This copy had no effect; an earlier one may have."""
        call.doubts -= 1
        error = self.failure(call, text)
        self.end(call)
        call.on_done(None, error if type(error) is OutcomeUnknown else PermissionDenied(f"{call.request.name}: {text}"))

    def give_up(self, call: Call, reason: str) -> None:
        self.end(call)
        call.on_done(None, self.failure(call, reason))

    def failure(self, call: Call, reason: str) -> ZraftError:
        return failure(call.request, reason, call.doubts > 0, self.closed == CLOSED)

    def take_late(self, now: float) -> list[Call]:
        """Those whose deadline has passed; the caller gives them up."""
        late = [call for call in self.live if call.deadline <= now]
        earliest = min((call.deadline for call in self.live if call.deadline > now), default=inf)
        self.next_expiry = max(earliest, now + EXPIRY_SECONDS) if len(self.live) > len(late) else inf
        return late
