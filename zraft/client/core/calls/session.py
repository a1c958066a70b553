"""The client's side of a session (dissertation 6.3; exactly-once, writes-in-order).

The state machine executes a session's commands in the order of their numbers, and *defers* one that would leave a gap.
So the order is safe whatever the client does, if it numbers its writes as they start. What remains for the client is
not to send what would only be deferred:

| state | `_next` | a write may be sent |
| --- | --- | --- |
| in step | 0 | at once |
| rewound, by a retry or a deferral | the lowest number that has not been sent since | once `_next` has reached it |

`_next` passes a number when that is sent again, or is settled. An abandoned number may never have reached the log,
so the next frame fills it with a command that has no effect.

A deferred write has still taken its place in the log. So, as in TCP, each rewind by a deferral halves the window of
numbers that may be in flight, and each settled number widens it by one.
"""

from zraft.flow import limits

MIN_WINDOW = 32


class ClientSession:
    """Assigns sequence numbers to a client's writes, and tracks which results are no longer needed.

    Attributes:
        id: The session id assigned by the cluster.
        is_ordered: Whether the cluster keeps the order of its commands, from feature level 6 on.
        low_water: All numbers up to and including this one are completed or abandoned. Nodes discard the cached results
            up to this mark, so any number that may still be sent must be above it.
        last: The highest number so far.
    """

    def __init__(self, session_id: int, is_ordered: bool = True) -> None:
        self.id = session_id
        self.is_ordered = is_ordered
        self.low_water = self.last = 0
        self._settled: dict[int, bool] = {}  # above `low_water`, each with whether it was abandoned
        self._next = 0
        self._overtaking: set[int] = set()  # the renewals above `_next` that were sent since the rewind
        self._gaps: list[int] = []
        self._window_offset = limits.MAX_IN_FLIGHT  # the window, less `low_water`

    def room(self, reserve: int = 0) -> int:
        """Return how many more sequence numbers fit in the window."""
        window = limits.MAX_IN_FLIGHT + reserve if reserve else self._window()
        return max(0, window - (self.last - self.low_water))

    def _window(self) -> int:
        return min(limits.MAX_IN_FLIGHT, self._window_offset + self.low_water)

    def narrow(self) -> None:
        if self.is_ordered:
            self._window_offset = max(MIN_WINDOW, self._window() // 2) - self.low_water

    def next_number(self) -> int:
        """Allocate the next sequence number, starting at 1."""
        self.last += 1
        return self.last

    def settle(self, number: int, is_abandoned: bool = False) -> None:
        """Record that `number` will never be sent again. Each number is settled once, in any order."""
        if number != self.low_water + 1:
            self._settled[number] = is_abandoned
            return
        settled = self._settled
        while settled and number + 1 in settled:
            number += 1
            del settled[number]
        self.low_water = number

    def rewind(self, number: int) -> None:
        """Hold back the writes above `number`, until that one has been sent again or is settled."""
        if self.is_ordered:
            self._next = min(number, self._next or number)
            self._overtaking.discard(number)

    def may_send(self, number: int) -> bool:
        """Return whether it is in the window, and each lower number is settled or ahead on the way to the leader."""
        if not self._next:
            return True
        if number > self.low_water + self._window():
            return False
        self._next = max(self._next, self.low_water + 1)
        while self._next < number and (self._next in self._settled or self._next in self._overtaking):
            if self._settled.get(self._next):
                self._gaps.append(self._next)
            self._next += 1
        if self._next > self.last:
            self._next, self._overtaking = 0, set()
        return not 0 < self._next < number

    def waits_for(self, number: int) -> bool:
        return 0 < self._next <= number and number not in self._overtaking

    def on_sent(self, number: int) -> None:
        if number == self._next:
            self._next += 1
        elif number > self._next > 0:
            self._overtaking = {each for each in self._overtaking if each > self.low_water} | {number}

    def take_gaps(self) -> list[int]:
        """Return the numbers to fill, in ascending order."""
        if not self._gaps:
            return []
        gaps, self._gaps = self._gaps, []
        return sorted({number for number in gaps if number > self.low_water})
