"""Whether a lease is still valid, decided in such a way that a loss is final.

A holder finds its lease lost by reading the clock, in any thread, while the client's thread may be handling the late
response to a renewal. If both took effect, the holder would see the loss and then a valid lease again, and could
acknowledge work that it had given up. A mutex cannot order the two: a signal handler may interrupt the thread that
holds it, and a forked child inherits it locked.

So the life of a lease is a chain of periods, and each period gets exactly one outcome: the next period, after a
renewal, or a `Loss`. The first outcome that is proposed wins, through one `dict.setdefault`, which is atomic with and
without the GIL. Nobody reports a loss that has not won, and nothing follows one that has.
"""

from collections.abc import Callable
from enum import Enum
from math import inf


class Loss(Enum):
    """Why a lease, and whatever depends on it, was lost."""

    TIMED_OUT = "its lease could not be renewed in time"
    REVOKED = "its lease was revoked"
    DELETED = "its lease was revoked or its key was deleted"
    OVERWRITTEN = "its key was overwritten"
    DISCONNECTED = "the cluster was replaced by another one, or the client failed"
    CLOSED = "its client was closed"
    FORKED = "it belongs to the parent process"
    RELEASED = "it was released"


class _Period:
    """The time for which one grant or renewal is valid. `ends_at` is on a clock that also runs during suspend."""

    __slots__ = ("_decided", "ends_at")

    def __init__(self, ends_at: float) -> None:
        self.ends_at = ends_at
        self._decided: dict[str, _Period | Loss] = {}

    @property
    def outcome(self) -> _Period | Loss | None:
        return self._decided.get("outcome")

    def propose(self, outcome: _Period | Loss) -> _Period | Loss:
        """Return the period's outcome, which is this one unless it already had another."""
        return self._decided.setdefault("outcome", outcome)


class Validity:
    """The periods of one lease. Only the client's thread may call `extend`; the rest is safe anywhere.

    Attributes:
        suspended_seconds: See `waiting.suspended_seconds`.
    """

    def __init__(self, valid_until: float, suspended_seconds: Callable[[], float]) -> None:
        self.suspended_seconds = suspended_seconds
        self._period = _Period(valid_until + suspended_seconds())

    @property
    def valid_until(self) -> float:
        """The end of the last period, for timers. What a holder is told must come from `check` instead.

        It is one TTL after the last acknowledged renewal was *sent*, on the client's clock, and moves earlier by the
        time for which the computer is suspended. The cluster counts from a later moment.
        """
        return self._last_period().ends_at - self.suspended_seconds()

    @property
    def loss(self) -> Loss | None:
        """Why the lease was lost, once that has been decided. This does not read the clock."""
        outcome = self._last_period().outcome
        return outcome if isinstance(outcome, Loss) else None

    def check(self, now: float) -> float:
        """Return the time after `now` until which the lease is valid, or `-inf` if it is lost, which is final."""
        while True:
            period = self._last_period()
            valid_until = period.ends_at - self.suspended_seconds()
            outcome = period.outcome if now < valid_until else period.propose(Loss.TIMED_OUT)
            if outcome is None:
                return valid_until
            if isinstance(outcome, Loss):
                return -inf

    def lose(self, loss: Loss) -> None:
        """End the lease. An earlier loss keeps its reason."""
        while isinstance(self._last_period().propose(loss), _Period):
            pass  # a renewal was faster

    def extend(self, ends_at: float) -> None:
        """Begin a period that ends at `ends_at` minus `suspended_seconds()`, unless the lease is lost."""
        outcome = self._period.propose(_Period(ends_at))
        if isinstance(outcome, _Period):
            self._period = outcome

    def _last_period(self) -> _Period:
        period = self._period
        while isinstance(outcome := period.outcome, _Period):  # `extend` has not yet updated `_period`
            period = outcome
        return period
