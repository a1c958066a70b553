"""Decides which calls share a `Throttle`, and which share a lane in it.

Writes have one throttle, because they keep their order. Each method of reading has its own, also for stale reads,
because a node serves cheap reads ahead of long ones. Renewals, watches and calls for one specific node have none.

Within a throttle, each `CALLER` has its own lanes, and so has each range of keys. A light one therefore does not wait
behind a heavy one.
"""

from collections.abc import Hashable
from math import inf

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.calls.pending import Calls
from zraft.client.core.overload.throttle import Throttle
from zraft.client.core.request_types import READ_ANYTHING
from zraft.flow.callers import CALLER
from zraft.protocol.codec import Op
from zraft.protocol.kinds import RequestKind


def _class_of(call: Call) -> Hashable:
    """Return a value that is equal for the calls of one throttle, or None if the call is never throttled."""
    request = call.request
    if call.pinned or request.op == Op.RENEW or request is READ_ANYTHING or request.opens_session:
        return None
    if request.kind.is_write:
        return RequestKind.WRITE
    return (request.kind, request.name) if request.kind in (RequestKind.READ, RequestKind.READ_HERE) else None


class Throttles:
    """The throttles of one client. `active` is empty unless a call has timed out recently."""

    def __init__(self, calls: Calls, outbox: RequestOutbox) -> None:
        self.active: dict[Hashable, Throttle] = {}
        self._calls, self._outbox = calls, outbox

    @property
    def due_at(self) -> float:
        return min([each.due_at for each in self.active.values()]) if self.active else inf

    def add(self, call: Call) -> None:
        """Pass a new call for the leader to its throttle, or to the outbox."""
        if (throttle := self.active.get(_class_of(call))) is None:
            self._outbox.add(call)
        else:
            throttle.add(call, (CALLER.get(), call.request.lane))

    def on_timeout(self, call: Call, now: float) -> bool:
        """Note that `call` is about to be given up, although its node responds. Return whether a throttle is on."""
        if (key := _class_of(call)) is None:
            return False
        if key not in self.active:
            pending = [each for each in self._calls.live if _class_of(each) == key]
            self.active[key] = Throttle(self._calls, self._outbox, pending, now)
        self.active[key].on_timeout(call, now)
        return self.active[key].is_on

    def on_late_response(self, request_id: int, was_served: bool) -> None:
        for throttle in self.active.values():
            throttle.on_late_response(request_id, was_served)

    def drop_done(self) -> None:
        for throttle in self.active.values():
            throttle.drop_done()

    def tick(self, now: float) -> None:
        for key, throttle in list(self.active.items()):
            if throttle.is_over(now):
                self._end(key)
            elif now >= throttle.due_at:
                throttle.tick(now)

    def end_all(self) -> None:
        """Pass all waiting calls to the outbox."""
        for key in list(self.active):
            self._end(key)

    def _end(self, key: Hashable) -> None:
        for call in self.active.pop(key).end():
            self._outbox.add(call)
