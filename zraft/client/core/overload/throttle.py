"""Keeps calls succeeding while a program starts more of them than the cluster can serve.

A node serves each connection in order, and still executes a call whose caller has given up. So once a queue is longer
than the timeout, every call times out, and the backlog outlasts the overload. A `Throttle` moves that queue into the
client, where a call that can no longer succeed is dropped at no cost.

A timeout alone shows no overload, because a stall, a failover or an impatient caller causes one too. But after those,
the queue shrinks or some calls succeed. So a throttle acts only once the node responds, nothing succeeds, and the queue
still grows:

| state | calls | ends when |
| --- | --- | --- |
| off: there is no `Throttle` | pass by | a call times out although its node is connected |
| observing | pass by, and are counted | the calls in flight grow by `GROWTH` without a success |
| on | wait for room in the `Pacer` | a call succeeds that was sent before, so the alarm was false |

Both states end after `CALM_SECONDS` without a late response or a drop, unless more calls wait than before.
While it is on, these rules apply:

1. A call that has timed out or is canceled stays in flight, until the node has responded to it or to a later one, or
   has responded to nothing for the whole timeout of the next waiting call, or for `OVERDUE_MS` if that has none.
2. The next call to be admitted is dropped if it has too little time left, and another one can take its place.
3. Beyond the limit, two lanes may each have one call in flight, if no other waits there. So a light lane passes a heavy
   one, even while the backlog drains.

Invariants:

- The calls of a lane are admitted in order, and the lanes round robin. A read that continues an earlier one, such as
  the next page of a range, never waits, or the work on its first page would be wasted.
- Only a call that was never sent is dropped.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.calls.pending import Calls
from zraft.client.core.overload.pacer import Pacer
from zraft.client.core.request_types import Origin
from zraft.flow import limits

OVERLOADED = "the cluster is overloaded, or the link to it"

CALM_SECONDS = 10.0
GROWTH = 1.1
PATIENT_GROWTH = 1.5
"""A success that took `OVERDUE_MS` shows a backlog too, or only long calls. So it merely demands this much growth."""
MAX_UNFINISHED = 64
"""How many reads are remembered whose latest request has succeeded, to see later whether it was their last."""

Lane = tuple[Hashable, ...]


class Waiting(NamedTuple):
    call: Call
    timeout: float


@dataclass(slots=True)
class Burst:
    """The calls that are admitted at one time. They may form a batch, in which each takes as long as the last."""

    in_flight: int = 0  # after the last one


class Admission(NamedTuple):
    """A call in flight.

    Attributes:
        at: When it was admitted.
        timeout: The time that it had before it waited here.
        lane: The calls with which it keeps its order.
        origin: If it has one, its caller may need further calls, so that its success is not yet the caller's.
        burst: The calls that were admitted with it.
        in_flight: The number of calls in flight then, including itself, or 0 if the throttle was not on.
        arrivals: The number of calls that had arrived by then.
    """

    at: float
    timeout: float
    lane: Lane
    origin: Origin | None
    burst: Burst
    in_flight: int = 0
    arrivals: int = 0


class Throttle:
    """The admission of one class of calls to the outbox. `pending` are those that have passed already.

    `tick` must be called by `due_at`.
    """

    def __init__(self, calls: Calls, outbox: RequestOutbox, pending: Iterable[Call], now: float) -> None:
        self.due_at = self._calm_at = now + CALM_SECONDS
        self._calls, self._outbox = calls, outbox
        self._pacer: Pacer | None = None
        self._arrived: list[tuple[Call, Lane]] = []  # since the last tick, which is the first to know the time
        self._arrivals = 0
        self._lanes: OrderedDict[Lane, deque[Waiting]] = OrderedDict()  # none is empty
        self._waited = 0  # the number of waiting calls when it was last calm
        self._admitted: dict[Call, Admission] = {}
        self._admitted_by_lane: Counter[Lane] = Counter()  # without zeros
        self._abandoned: OrderedDict[int, Admission] = OrderedDict()  # by request id
        self._responded: list[tuple[Admission, bool]] = []  # since the last tick, and whether a caller awaited it
        self._silent_since, self._burst = now, Burst()
        self._unfinished: deque[Origin] = deque(maxlen=MAX_UNFINISHED)
        self._least_in_flight, self._growth = inf, GROWTH  # since the last success
        for call in pending:
            at, lane = call.sent_at or now, (None, call.request.lane)  # its `CALLER` is not known any more
            self._track(call, Admission(at, call.deadline - at, lane, call.request.origin, self._burst))

    @property
    def is_on(self) -> bool:
        return self._pacer is not None

    @property
    def in_flight(self) -> int:
        return len(self._admitted) + len(self._abandoned)

    def add(self, call: Call, lane: Lane) -> None:
        self._arrived.append((call, lane))
        self.due_at = 0.0

    def on_timeout(self, call: Call, now: float) -> None:
        """Note that `call` is about to be given up."""
        if self._pacer is not None and call in self._admitted and self._admitted[call].in_flight:
            self._pacer.on_timeout(now)

    def on_late_response(self, request_id: int, was_served: bool) -> None:
        """Note the response to a call that was given up. A rejection, as in an outage, says nothing about a queue."""
        if (admission := self._abandoned.pop(request_id, None)) is not None:
            self.due_at = 0.0
            if was_served:
                self._responded.append((admission, False))

    def drop_done(self) -> None:
        lanes = ((key, deque(each for each in lane if not each.call.done)) for key, lane in self._lanes.items())
        self._lanes = OrderedDict((key, lane) for key, lane in lanes if lane)
        self.due_at = 0.0

    def is_over(self, now: float) -> bool:
        """Return whether the throttle has been calm. Under a slight overload, its queue takes long to cause a drop."""
        if now < self._calm_at:
            return False
        waited, self._waited = self._waited, sum(map(len, self._lanes.values()))
        self._calm_at = now + CALM_SECONDS
        return self._waited <= waited

    def end(self) -> list[Call]:
        """Stop counting calls, and return those that wait, in order."""
        for call in self._admitted:
            call.on_ended = None
        return [each.call for lane in self._lanes.values() for each in lane] + [call for call, _ in self._arrived]

    def tick(self, now: float) -> None:
        self.due_at = self._calm_at  # first, because the callback of a dropped call may add another
        in_flight, self._burst = self.in_flight + len(self._responded), Burst()
        for admission, is_awaited in self._responded:
            self._on_response(admission, is_awaited, in_flight, now)
        self._responded.clear()
        for call, lane in self._arrived:
            if call.request.origin is None or not call.request.origin.cluster_id:
                call.throttled_at = now
                self._lanes.setdefault(lane, deque()).append(Waiting(call, call.deadline - now))
            elif not call.done:
                self._admit(Waiting(call, call.deadline - now), lane, now)
        self._arrivals += len(self._arrived)
        self._arrived.clear()
        if self._lanes:
            self._forget_lost(now)
        self._admit_waiting(now)

    def _forget_lost(self, now: float) -> None:
        """Stop counting the abandoned calls after a long silence. Their responses may be lost, as in a failover."""
        timeout = next(iter(self._lanes.values()))[0].timeout
        lost_at = self._silent_since + (timeout if timeout < inf else limits.OVERDUE_MS / 1000)
        if now >= lost_at:
            self._abandoned.clear()
            self._silent_since = now
        elif self._abandoned and timeout == inf:  # no expiry causes a tick
            self.due_at = min(self.due_at, lost_at)

    def _on_response(self, admission: Admission, is_awaited: bool, in_flight: int, now: float) -> None:
        self._silent_since, seconds = now, now - admission.at
        if seconds > admission.timeout:
            self._calm_at = now + CALM_SECONDS
        while self._abandoned and next(iter(self._abandoned.values())).at < admission.at:
            self._abandoned.popitem(last=False)
        if admission.in_flight:
            if self._pacer is not None:
                arrivals = self._arrivals - admission.arrivals
                self._pacer.on_response(
                    seconds, admission.timeout, admission.in_flight, admission.burst.in_flight, arrivals
                )
        else:
            self._observe(self._has_served_a_caller(admission, is_awaited), seconds, in_flight, now)

    def _has_served_a_caller(self, admission: Admission, is_awaited: bool) -> bool:
        """Return whether this response is a caller's success, or an earlier one has turned out to be."""
        if any(origin.is_complete for origin in self._unfinished):
            self._unfinished.clear()
            is_success = True
        else:
            is_success = is_awaited and admission.origin is None
        if is_awaited and admission.origin is not None:
            self._unfinished.append(admission.origin)
        return is_success

    def _observe(self, is_success: bool, seconds: float, in_flight: int, now: float) -> None:
        """Learn from the response to a call that has passed by."""
        if is_success and seconds < limits.OVERDUE_MS / 1000:
            self._pacer, self._least_in_flight, self._growth = None, inf, GROWTH
        elif self._pacer is None:
            self._growth = PATIENT_GROWTH if is_success else self._growth
            self._least_in_flight = min(self._least_in_flight, in_flight)
            if in_flight > self._growth * self._least_in_flight:
                self._turn_on(now)

    def _turn_on(self, now: float) -> None:
        self._pacer = Pacer()
        for call in reversed(self._outbox.take_unsent(self._admitted.__contains__)):
            admission = self._untrack(call)
            self._lanes.setdefault(admission.lane, deque()).appendleft(Waiting(call, admission.timeout))

    def _admit_waiting(self, now: float) -> None:
        while (key := self._next_lane()) is not None:
            lane = self._lanes[key]
            waiting = lane.popleft()
            if not lane:
                del self._lanes[key]
            if waiting.call.done:
                continue
            if self._should_drop(waiting, max(len(lane), len(self._lanes) - 1), now):
                self._calm_at = now + CALM_SECONDS
                self._calls.give_up(waiting.call, f"not sent, because {OVERLOADED}")
                continue
            self._admit(waiting, key, now)
            if lane:
                self._lanes.move_to_end(key)

    def _next_lane(self) -> Lane | None:
        if self._pacer is None or self.in_flight + 1 <= self._pacer.limit:
            return next(iter(self._lanes), None)
        busy = self._admitted_by_lane
        light = (key for key, lane in self._lanes.items() if len(lane) == 1 and key not in busy)
        return next(light, None) if len(busy) < 2 else None

    def _should_drop(self, waiting: Waiting, others: int, now: float) -> bool:
        pacer = self._pacer
        if pacer is None or not 1 <= pacer.limit - self.in_flight < others + 1:
            return False
        return waiting.call.deadline - now < pacer.needed_seconds(self.in_flight + 1, waiting.timeout, now)

    def _admit(self, waiting: Waiting, lane: Lane, now: float) -> None:
        call = waiting.call
        self._burst.in_flight = in_flight = 0 if self._pacer is None else self.in_flight + 1
        origin = call.request.origin
        self._track(call, Admission(now, waiting.timeout, lane, origin, self._burst, in_flight, self._arrivals))
        self._outbox.add(call)

    def _track(self, call: Call, admission: Admission) -> None:
        self._admitted[call], call.on_ended = admission, self._on_ended
        if admission.in_flight:
            self._admitted_by_lane[admission.lane] += 1

    def _untrack(self, call: Call) -> Admission:
        admission, call.on_ended = self._admitted.pop(call), None
        if admission.in_flight:
            self._admitted_by_lane[admission.lane] -= 1
            if not self._admitted_by_lane[admission.lane]:
                del self._admitted_by_lane[admission.lane]
        return admission

    def _on_ended(self, call: Call, is_abandoned: bool) -> None:
        """Note the end of an admitted call, before its attempts are withdrawn."""
        admission, self.due_at = self._untrack(call), 0.0
        if call.link is None:
            if call.request_id and not is_abandoned:  # otherwise it has waited for a retry, as in an outage
                self._responded.append((admission, True))
        elif call.request_id in call.link.pending:
            self._abandoned[call.request_id] = admission
            if len(self._abandoned) > limits.MAX_PENDING:  # no node holds more
                self._abandoned.popitem(last=False)
