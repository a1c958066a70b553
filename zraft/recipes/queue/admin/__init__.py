"""Inspects queues, and handles jobs that no worker holds."""

from dataclasses import dataclass

from zraft.errors import ZraftError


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


class JobFailed(ZraftError):
    """The job has used up its attempts, and is a dead letter. The message ends with its last error."""

    def __str__(self) -> str:
        return super().__str__().replace("\n", "\\n")  # the job's error can have several lines


class JobNotFound(ZraftError):
    """The queue has neither the job nor its result. It was canceled, is unknown, or its result is not kept."""
