"""Learns how late a node responds, so that a client does not mistake a busy node for a frozen one.

A ping costs a node about as much as a read. With fixed timers, every client of a node that has fallen behind would
ping it, retry and reconnect, until it served little else. So, like TCP's retransmission timeout, the timers of a link
grow with the delays that it has seen. They grow at once, because early pings add to the delay. They shrink with each
faster response, and with time, because a client that only watches gets no response that could show a recovery.
"""

MIN_DELAY_SECONDS = 0.025  # the fixed timers have enough room for shorter delays
MAX_PATIENCE_SECONDS = 3.0
HALF_LIFE_SECONDS = 10.0  # a fleet's periodic requests, such as discovery, cause a delay about this often
KEPT_PER_RESPONSE = 0.75


class Patience:
    """What a link adds to its timers: twice the longest recent delay, or 0 for a node that is not busy."""

    def __init__(self) -> None:
        self._seconds = self._learned_at = 0.0

    def seconds_at(self, now: float) -> float:
        if self._seconds < MIN_DELAY_SECONDS:
            return 0.0
        seconds: float = self._seconds * 0.5 ** (max(0.0, now - self._learned_at) / HALF_LIFE_SECONDS)
        return seconds if seconds >= MIN_DELAY_SECONDS else 0.0

    def on_delay(self, seconds: float, now: float) -> None:
        """Record how late a frame was. A prompt one proves nothing, because a ping overtakes the queued calls."""
        if seconds > MIN_DELAY_SECONDS and 2 * seconds > self.seconds_at(now):
            self._seconds, self._learned_at = min(2 * seconds, MAX_PATIENCE_SECONDS), now

    def on_response(self, seconds: float, now: float) -> None:
        """Record how long a call has waited for its response."""
        self._seconds *= KEPT_PER_RESPONSE
        self.on_delay(seconds, now)
