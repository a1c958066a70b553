"""Inspects queues, and handles jobs that no worker holds."""

from dataclasses import dataclass

from zraft.errors import JobFailed, JobNotFound  # noqa: F401 - pickles from before 0.16.0 name this module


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
        attempts: The attempts that it has used, including a running one. None for a dead letter whose count a full
            quota has rejected.
        error: Its last error, or None. For a job that is done, the reason why its result was not kept.
    """

    state: str
    attempts: int | None
    error: str | None
