"""Inspects queues, and handles jobs that no worker holds."""

from dataclasses import dataclass, field
from datetime import datetime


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


@dataclass(frozen=True, slots=True)
class JobStatus:
    """What `Queue.find` knows of a job.

    Attributes:
        state: "waiting", "delayed", "claimed" or "dead", as in `QueueCounts`, or "done" while its result is kept.
        attempts: The attempts that it has used, including a running one. None for a dead letter whose count was not
            stored.
        error: Its last error, or None. For a job that is done, the reason why its result was not kept.
        value: The payload. None once the job is done.
        priority: The priority that `put` has given it.
        added_at: When it was added, by its producer's clock.
        due_at: When its last delay ends, or else when it joined the end of the queue. None once it is done or dead.
        finished_at: When it was done or became a dead letter, by its worker's clock. Otherwise None.
    """

    state: str
    attempts: int | None
    error: str | None
    value: bytes | None = field(default=None, compare=False, repr=False)
    priority: int = field(default=0, compare=False)
    added_at: datetime | None = field(default=None, compare=False)
    due_at: datetime | None = field(default=None, compare=False)
    finished_at: datetime | None = field(default=None, compare=False)
