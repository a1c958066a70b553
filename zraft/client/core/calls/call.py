"""Calls, and their attempts on each connection. `link` explains when an attempt counts as lost."""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import takewhile
from math import inf
from typing import Any, NamedTuple

from zraft.client.core.calls.session import ClientSession
from zraft.client.core.request_types import NOT_APPLIED, Request, size_of
from zraft.errors import Closed, OutcomeUnknown, Unavailable, ZraftError
from zraft.protocol.kinds import RequestKind

OnDone = Callable[[Any, ZraftError | None], None]


class Call:
    """A request from submission to completion.

    Each *attempt* to send it has its own request id, so that every response identifies its attempt. An attempt is
    *unresolved* from the moment it is sent until it is known to have had no effect.

    Attributes:
        reconnects: How often a silent connection was closed under the call.
        number: The sequence number in `session`, by which nodes deduplicate the attempts.
        placeholder: What is sent under that number instead of the request, if anything. See `deferrals`.
        position: The place of a write in the order in which they started, or 0 until it reaches the outbox.
        size_bytes: The approximate size in a frame.
    """

    __slots__ = (
        "_unresolved",
        "backoff_factor",
        "deadline",
        "done",
        "earlier",
        "in_term_id",
        "link",
        "may_defer",
        "number",
        "on_done",
        "on_ended",
        "pinned",
        "placeholder",
        "position",
        "reconnects",
        "refusal",
        "request",
        "request_id",
        "sent_at",
        "sent_frontend_id",
        "session",
        "shortage",
        "size_bytes",
        "spread_id",
        "throttled_at",
    )

    def __init__(self, request: Request, deadline: float, on_done: OnDone, pinned: bool) -> None:
        self.request = request
        self.deadline = deadline
        self.on_done = on_done
        self.pinned = pinned
        """Whether the call is for one specific node rather than for the leader."""
        self.may_defer = False
        """Whether `on_done` accepts a `DeferredResult`."""
        self.size_bytes = size_of(request)
        self.session: ClientSession | None = None
        self.number = 0
        self.placeholder: Request | None = None
        self.position = 0
        self.done = False
        self._unresolved: tuple[int, ...] = ()
        self.reconnects = 0
        self.backoff_factor = 1
        """The multiplier of the retry delay, for exponential backoff."""
        self.shortage = ""
        """The lack of file descriptors that held the call up shortly before its deadline, or ""."""
        self.refusal = ""
        """Why a node that lacks a recent state has rejected this stale read. It explains a timeout best."""
        self.on_ended: Callable[[Call, bool], None] | None = None
        """Tells a `Throttle` that counts the call as in flight."""
        self.throttled_at = inf
        """When a `Throttle` began to hold the call back, if one did."""
        # These describe the latest attempt. For a pinned call, `link` is also set before it is sent.
        self.link: Attempts | None = None
        self.request_id = 0
        self.sent_frontend_id: int | None = None
        self.sent_at = 0.0  # for a feed, the time of its latest response once it has one
        self.in_term_id = 0
        """The id of the attempt that was sent as READ_IN_TERM, or 0. A call has at most one."""
        self.spread_id = 0
        """The id of the attempt that was sent to a follower, or 0. See `spread`."""
        # Attempts that are presumed lost. Late responses to them are still accepted.
        self.earlier: tuple[tuple[Attempts, int], ...] = ()

    @property
    def may_be_applied(self) -> bool:
        """Whether any attempt may take or have taken effect."""
        return bool(self._unresolved)

    @property
    def is_in_transit(self) -> bool:
        """Whether the latest attempt is pending, and neither it nor a later request on its link has a response."""
        return self.link is not None and self.request_id in self.link.pending and self.link.reached_id < self.request_id

    @property
    def is_spread(self) -> bool:
        """Whether the latest attempt was sent to a follower."""
        return 0 < self.spread_id == self.request_id

    @property
    def needs_leader(self) -> bool:
        return not self.pinned and self.request.kind is not RequestKind.READ_HERE

    def on_sent(self, link: Attempts, request_id: int, now: float) -> None:
        self.link = link
        self.request_id = request_id
        self.sent_frontend_id = link.frontend_id
        self.sent_at = now
        self._unresolved += (request_id,)

    def on_rejected(self, request_id: int) -> None:
        """Record that an attempt had no effect, because ZeroMQ or a node rejected it. A repetition is harmless."""
        self._unresolved = tuple(each for each in self._unresolved if each != request_id)

    def on_all_rejected(self) -> None:
        self._unresolved = ()

    def awaits_rejections(self) -> bool:
        """Return whether each unresolved attempt may still be rejected. Nodes send rejections at once, and in order."""
        in_flight = {each for link, each in self.earlier if each in link.lost and each > link.reached_id}
        return in_flight.issuperset(self._unresolved)

    def start_over(self) -> None:
        """Make this a call that was never sent. Only valid if it was not applied, or is harmless to repeat."""
        self.withdraw()
        if self.session is not None:
            self.session.settle(self.number)
        self.session = self.placeholder = None
        self._unresolved = ()

    def withdraw(self) -> None:
        """Abandon all attempts, so that late responses are ignored."""
        if self.link is not None:
            self.link.forget(self)
        self.withdraw_earlier()

    def withdraw_earlier(self) -> None:
        for link, request_id in self.earlier:
            link.lost.pop(request_id, None)
        self.earlier = ()


class DeniedCall(NamedTuple):
    """A call whose credentials the node did not know, with the text and the time of that response."""

    call: Call
    text: str
    at: float


class Attempts:
    """The calls on the connection to one endpoint. `Link` adds its health.

    Invariants:

    - An attempt is in at most one of `pending`, `watches` and `lost`. The first two have only a call's latest attempt.
    - Each attempt in `lost` is also in its call's `earlier`, so that `Call.withdraw` can remove it.
    """

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.pending: dict[int, Call] = {}
        """The calls that await a response, by request id, in the order in which they were sent."""
        self.watches: dict[int, Call] = {}
        """The pending watches. They are separate because they last, and are exempt from the in-flight limit."""
        self.unwanted_ids: set[int] = set()
        """The feeds without a call, which the node must be told to end."""
        self.lost: dict[int, Call] = {}
        """The calls whose attempt on this link is presumed lost, by request id."""
        self.denied: list[DeniedCall] = []
        """The calls that wait for other credentials, see `denials`."""
        self.pinned: deque[Call] = deque()
        """The unsent calls for this specific endpoint."""
        self.frontend_id: int | None = None
        """The random id of the incarnation of the node's frontend, according to its last response."""
        self.is_suspect = False
        """Whether a call has waited long or in vain here, since `LeaderProbe` last asked the other nodes."""
        self.reached_id = 0
        """The highest request id with a response. Every earlier request has either arrived or been lost."""
        self._leader_ids: list[int] = []  # see `count_leader_calls`
        self._counted_id = 0

    def has_calls(self) -> bool:
        """Return whether any call is queued for this link or could still get a response from it."""
        return bool(self.pending or self.pinned or self.lost or self.watches or self.denied)

    def calls(self) -> list[Call]:
        """Return the calls whose latest attempt is pending on this link."""
        return [*self.pending.values(), *self.watches.values()]

    def count_leader_calls(self) -> int:
        """Return how many pending calls need the leader. Each call is examined once, as there can be thousands."""
        pending = self.pending
        new_ids = list(takewhile(self._counted_id.__lt__, reversed(pending)))
        self._counted_id = new_ids[0] if new_ids else self._counted_id
        candidates = self._leader_ids + new_ids
        self._leader_ids = [each for each in candidates if each in pending and pending[each].needs_leader]
        return len(self._leader_ids)

    def on_timed_out(self, call: Call) -> None:
        """Suspect the node, because with short timeouts no call ever waits long enough to reveal a hung leader."""
        if call.needs_leader and call.request_id in self.pending:
            self.is_suspect = True

    def forget(self, call: Call) -> Call | None:
        """Stop waiting for the latest attempt of `call`. Return the call, or None if it was not pending."""
        return self.pending.pop(call.request_id, None) or self.watches.pop(call.request_id, None)

    def presume_lost(self, call: Call) -> None:
        """Presume that the latest attempt of `call` is lost, but still accept a late response."""
        if self.forget(call) is not None:
            self.lost[call.request_id] = call
            call.earlier += ((self, call.request_id),)


def raise_if_partly_applied(error: BaseException, calls: Iterable[Call]) -> None:
    """Keep the error of one write from saying that its whole batch had no effect. All `calls` must have ended."""
    if isinstance(error, Unavailable | Closed):
        for call in calls:
            if call.may_be_applied and call.request.kind.has_effect:
                reason = str(error).removesuffix(NOT_APPLIED)
                raise OutcomeUnknown(f"{reason}; some of its writes may have been applied") from None
