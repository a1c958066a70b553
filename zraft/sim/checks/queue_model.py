"""The invariants of the job queue, which compare the store's changes with what the programs did and were told.

Each job has a unique payload, which identifies it even after a retry has changed its id. A program announces an action
before it sends the request, because it may be killed before the response.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from zraft.recipes.queue.layout import DELAYED
from zraft.sim.violation import Violation

ITEMS = b"jobs/items/"
CLAIMS = b"jobs/claims/"
ORDER = b"order"
"""A transaction that adds a job also writes its payload to this key."""
EFFECT = b"effect"
"""A handler writes its token to this key, fenced by its item."""

NOT_LOST = "no queue item is lost"
ONE_WORKER = "a queue item has one worker at a time"
ACKNOWLEDGED_BY_HOLDER = "only its holder acknowledges a queue item"
ADDED_ONCE = "a job is added once, under the id that put returns"
ATOMIC = "a job exists exactly if its transaction was committed"
CANCELED = "cancel reports and removes only unclaimed jobs"
ATTEMPT_KEPT = "a job that is put back keeps its attempts"


class _Removal(NamedTuple):
    """The last id of a job, and the token of the claim that ended with it, if it had one."""

    id: bytes
    token: int | None


class QueueModel:
    """Mirrors the queue. `items` maps the ids of its jobs to their payloads."""

    def __init__(self, counts: Counter[str]) -> None:
        self.items: dict[bytes, bytes] = {}
        self.transactional: set[bytes] = set()  # payloads
        self.finished: dict[int, bytes] = {}  # token -> the payload that its worker may acknowledge
        self.withdrawn: dict[int, int] = {}  # token -> the attempts before that delivery
        self.canceling: Counter[bytes] = Counter()  # id -> the calls that have removed it, or may still do so
        self._counts = counts
        self._tokens: dict[bytes, int] = {}  # id -> the token of the worker that holds it
        self._claims: set[bytes] = set()  # the ids of those, and of delayed jobs
        self._first_ids: dict[bytes, bytes] = {}  # by payload
        self._removals: dict[bytes, _Removal] = {}  # by payload
        self._reported_canceled: set[bytes] = set()

    # --- changes of the store

    def apply(self, revision: int, changes: Mapping[bytes, bytes | None]) -> None:
        """Check the changes of one revision. The value of a deleted key is None."""
        if (effect := changes.get(EFFECT)) is not None and int(effect) not in self._tokens.values():
            raise Violation(ONE_WORKER, f"revision {revision} was fenced by the ended claim {int(effect)}")
        items = _under(ITEMS, changes)
        created = {job: job_id for job_id, job in items.items() if job is not None and job_id not in self.items}
        self.items.update((job_id, job) for job, job_id in created.items())
        for job_id in (job_id for job_id, job in items.items() if job is None):
            job = self.items.pop(job_id)
            if job in created:
                self._on_moved(revision, job_id, created.pop(job))
            else:
                self._on_removed(revision, job_id, job)
        self._on_added(revision, created, changes.get(ORDER))
        for job_id, value in _under(CLAIMS, changes).items():
            self._on_claim(revision, job_id, value)
        if orphans := sorted(self._claims - self.items.keys()):
            raise Violation("every claim has its item", f"revision {revision} left the claims {orphans}")

    def _on_added(self, revision: int, ids: Mapping[bytes, bytes], order: bytes | None) -> None:
        if self.transactional & ids.keys() != {order} - {None}:
            raise Violation(ATOMIC, f"revision {revision} wrote the order {order!r}, and added {list(ids)}")
        if repeated := sorted(ids.keys() & self._first_ids.keys()):
            raise Violation(ADDED_ONCE, f"revision {revision} added {repeated} again")
        self._first_ids.update(ids)
        self._counts["items-in-transactions"] += order is not None

    def _on_moved(self, revision: int, old_id: bytes, new_id: bytes) -> None:
        if (attempts := self.withdrawn.get(self._tokens.get(old_id, 0))) is not None:
            if int(new_id.partition(b"+")[2] or 0) != attempts:
                raise Violation(ATTEMPT_KEPT, f"revision {revision} wrote {new_id!r} after {attempts} attempts")
            self._counts["items-put-back"] += 1

    def _on_removed(self, revision: int, job_id: bytes, job: bytes) -> None:
        token = self._tokens.get(job_id)
        self._removals[job] = _Removal(job_id, token)
        what = f"revision {revision} removed job {job.decode()}, whose claim was {token}"
        if token in self.finished:
            self._counts["items-confirmed"] += 1
        elif self.canceling[job_id]:
            if token is not None:
                raise Violation(CANCELED, what)
            self._counts["items-canceled"] += 1
        else:
            raise Violation(ACKNOWLEDGED_BY_HOLDER if job in self.finished.values() else NOT_LOST, what)

    def _on_claim(self, revision: int, job_id: bytes, value: bytes | None) -> None:
        if value is None:
            self._claims.remove(job_id)
            self._tokens.pop(job_id, None)
        elif job_id in self._claims:
            raise Violation(ONE_WORKER, f"revision {revision} overwrote the active claim {job_id.decode()}")
        else:
            self._claims.add(job_id)
            if value != DELAYED:
                self._tokens[job_id] = revision

    # --- results of calls

    def check_put(self, job: bytes, job_id: bytes | None) -> None:
        """`job_id` is None if the comparison of the job's transaction failed."""
        if (stored := self._first_ids.get(job)) != job_id:
            what = f"job {job.decode()} was reported as {job_id!r}, and stored as {stored!r}"
            raise Violation(NOT_LOST if stored is None else ADDED_ONCE, what)

    def check_done(self, job: bytes, job_id: bytes, token: int) -> None:
        if self._removals.get(job) != (job_id, token):
            raise Violation(ACKNOWLEDGED_BY_HOLDER, f"job {job.decode()} was acknowledged with the ended claim {token}")

    def check_cancel(self, job: bytes, job_id: bytes, result: bool) -> None:
        was_canceled = self._removals.get(job) == (job_id, None)
        if result:
            is_correct = was_canceled and job not in self._reported_canceled
            self._reported_canceled.add(job)
        else:
            self.canceling[job_id] -= 1
            is_correct = not was_canceled or self.canceling[job_id] > 0
        if not is_correct:
            raise Violation(CANCELED, f"cancel returned {result} for job {job.decode()}")


def _under(prefix: bytes, changes: Mapping[bytes, bytes | None]) -> dict[bytes, bytes | None]:
    return {key.removeprefix(prefix): value for key, value in changes.items() if key.startswith(prefix)}
