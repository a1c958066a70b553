"""Inspects queues, and handles jobs that no worker holds."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class QueueCounts:
    """The number of a queue's jobs in each state.

    Attributes:
        waiting: Jobs that a worker can take now.
        delayed: Jobs that are not due yet, after a delayed `put` or a failed attempt.
        claimed: Jobs that a worker holds.
        dead: Jobs in `dead_letters`.
    """

    waiting: int
    delayed: int
    claimed: int
    dead: int
