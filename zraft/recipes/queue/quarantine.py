"""Keeps a job that kills its process from taking the jobs beside it to the dead letters.

After a crash, nobody knows which of the abandoned jobs caused it. If they ran together again, all would use up their
attempts. So one call of `work` runs one abandoned job at a time, and runs it alone on its last attempt. An innocent job
can then fail its first attempt beside the culprit, and later ones beside a new culprit, but never its last.

A worker has *entered* from before it claims a job until it has none. The *holder* is the worker that may run an
abandoned job. To run alone, it *closes* the quarantine: the others' waits for jobs are interrupted, and it waits until
they have left. A job that does not get its turn soon is postponed, which frees its worker, and lets another process
have it.

Threads share this without a lock. A worker enters before it checks `_is_closed`, and the holder sets that before it
looks at who has entered, so one of them sees the other. The holder is decided by one atomic `dict.setdefault`.
"""

from __future__ import annotations

from zraft.recipes.adapters import RecipeClient
from zraft.recipes.waiting import Deadline

POLL_SECONDS = 0.02
TURN_SECONDS = 5.0
"""How long a worker waits to become the holder. A quarter of the workers may wait, so that other jobs still run."""

DRAIN_SECONDS = 30.0
"""How long the holder first waits to be alone. It doubles after each failure, because the other jobs may be long.

The quarantine then stays open for as long. Otherwise two holders in turn would keep it closed while one job hangs.
"""

MIN_POSTPONE_SECONDS = 1.0
MAX_POSTPONE_SECONDS = 30.0


class Quarantine:
    """A worker is represented by the deadline of its wait for a job."""

    def __init__(self, client: RecipeClient, concurrency: int) -> None:
        self._waiting = client.waiting
        self._max_in_line = max(1, concurrency // 4)
        self._entered: dict[Deadline, None] = {}  # ordered, so that simulations repeat
        self._in_line: set[Deadline] = set()
        self._decided: dict[str, Deadline] = {}
        self._is_closed = False
        self._busy_since: float | None = None
        self._drain_seconds = DRAIN_SECONDS
        self._stays_open = Deadline(0.0)

    def enter(self, worker: Deadline) -> bool:
        """Return whether the worker may claim a job. It must `leave` in either case."""
        if not self._is_closed:  # otherwise it would keep the holder waiting
            self._entered[worker] = None
        return worker in self._entered and not self._is_closed

    def leave(self, worker: Deadline) -> None:
        self.end_turn(worker)
        self._entered.pop(worker, None)

    def interrupt(self, besides: Deadline | None = None) -> None:
        for worker in self._entered.copy():
            if worker is not besides:
                worker.interrupt()

    async def take_turn(self, worker: Deadline, alone: bool) -> float:
        """Wait until the worker may run an abandoned job, and return 0. Otherwise return how long to postpone that."""
        if not await self._become_holder(worker):
            busy_since = self._busy_since
            busy_seconds = 0.0 if busy_since is None else self._waiting.now() - busy_since
            return min(max(MIN_POSTPONE_SECONDS, busy_seconds / 2), MAX_POSTPONE_SECONDS)
        if self._busy_since is None:
            self._busy_since = self._waiting.now()
        if alone and not await self._drain(worker):
            self.end_turn(worker)
            return max(MIN_POSTPONE_SECONDS, self._stays_open.remaining)
        return 0.0

    def end_turn(self, worker: Deadline) -> None:
        if self._decided.get("holder") is worker:
            self._is_closed = False
            if not self._in_line:
                self._busy_since = None
            self._decided.pop("holder", None)

    async def _become_holder(self, worker: Deadline) -> bool:
        deadline = Deadline(TURN_SECONDS if len(self._in_line) < self._max_in_line else 0.0)
        self._in_line.add(worker)
        try:
            while self._decided.setdefault("holder", worker) is not worker:
                if deadline.expired or worker.is_interrupted:
                    return False
                await self._waiting.sleep(POLL_SECONDS)
        finally:
            self._in_line.discard(worker)
        return True

    async def _drain(self, holder: Deadline) -> bool:
        if not self._stays_open.expired:
            return False
        self._is_closed = True
        self.interrupt(besides=holder)
        deadline = Deadline(self._drain_seconds)
        while len(self._entered) > 1:
            if deadline.expired or holder.is_interrupted:
                self._drain_seconds *= 2
                self._stays_open = Deadline(self._drain_seconds)
                return False
            await self._waiting.sleep(POLL_SECONDS)
        self._drain_seconds = DRAIN_SECONDS
        return True
