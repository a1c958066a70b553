"""Estimates how many calls keep a node busy without a long queue there, and how much time a further call needs.

With the right limit, a call waits in the client no longer than it would have waited in the node. The limit starts at
one call, so that the backlog drains, and a lone call shows the latency without a queue. Then each response sets it by
Little's law, for a latency of twice that, as group commit takes one or two syncs, plus `QUEUING_SHARE` of the timeout.
Latency grows at most in proportion to the calls in flight, so the limit does not overshoot.

A call needs the latency of the latest one, plus a margin for the variation and for its caller's further calls. Only
calls that time out in the node raise the margin, and it lapses without them. So a drop never causes further ones.
"""

from math import inf

from zraft.flow import limits

QUEUING_SHARE = 1 / 8
MARGIN_TIMEOUTS = 2  # how long the margin lasts


class Pacer:
    def __init__(self) -> None:
        self.limit = 1.0
        """The number of calls that may be in flight."""
        self._unqueued_seconds = inf  # what the last lone call took, or any faster one since
        self._latest_seconds, self._latest_in_flight = 0.0, 1
        self._margin_seconds, self._timed_out_at = 0.0, -inf

    def on_response(self, seconds: float, timeout: float, position: int, in_flight: int, arrivals: int) -> None:
        """Learn from a call that was sent at `position` of `in_flight`. Meanwhile, `arrivals` further ones have come.

        It may have waited for those behind it too, if they formed a batch.
        """
        if self._unqueued_seconds == inf:
            if in_flight > 1:
                return  # it has waited behind the backlog
            self.limit = max(1, arrivals)  # enough if the overload is over; with slow calls, growing there takes long
        self._latest_seconds, self._latest_in_flight = seconds, in_flight
        if in_flight == 1 or seconds < self._unqueued_seconds:
            self._unqueued_seconds = seconds
        aim_seconds = self._aim_seconds(timeout)
        if seconds > aim_seconds:
            self.limit = max(1, min(self.limit, in_flight * aim_seconds / seconds))
        elif seconds:
            self.limit = max(self.limit, position * aim_seconds / seconds)

    def on_timeout(self, now: float) -> None:
        """Raise the margin, by one latency if all calls in flight time out."""
        self._margin_seconds += self._latest_seconds / self._latest_in_flight
        self._timed_out_at = now

    def needed_seconds(self, in_flight: int, timeout: float, now: float) -> float:
        """Return the time that a call with this timeout must have left, to be sent as one of `in_flight`."""
        if now - self._timed_out_at > MARGIN_TIMEOUTS * timeout:
            self._margin_seconds = 0.0
        expected_seconds = self._latest_seconds * max(1, in_flight / self._latest_in_flight)
        return min(expected_seconds, self._aim_seconds(timeout)) + self._margin_seconds

    def _aim_seconds(self, timeout: float) -> float:
        """Return the latency to aim for. A patient call allows no longer queue, which the others would share."""
        return 2 * self._unqueued_seconds + QUEUING_SHARE * min(timeout, limits.OVERDUE_MS / 1000)
