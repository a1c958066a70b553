"""An application written against 0.15.0, with job results, partitions, permits and a replicated object with a cycle.

It uses only that API. Tests load it into evaluator.py to run it with either version. Stored log entries identify the
code of `Cast`, so never change that class.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass, field
from typing import Any

from zraft import Client
from zraft.recipes import Item, Partition, Partitioner, Queue, Replicated, ResultLost, Semaphore, command, query

YEAR_SECONDS = 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

TIMEOUT_SECONDS = 60
PARTITIONS = 4
PERMITS = 2

OUTCOMES = {
    "bytes": [1, "ff 00"],
    "text": [1, "c3 a9 0a"],
    "none": [1, None],
    "retried": [2, "32"],
    "transaction": [1, "70 61 69 64"],
    "not storable": [1, "ResultLost"],
    "acknowledged early": [1, "ResultLost"],
}
"""The attempts and the result, in hexadecimal, of each job that `finish_jobs` runs."""

_held: list[Semaphore] = []


def finish_jobs(client: Client, name: str) -> dict[str, str]:
    """Run a job with each kind of result, and return the ids."""
    queue = Queue(client, name)

    def render(job: Item) -> object:
        kind = job.value.decode()
        if kind == "retried" and job.attempts == 1:
            raise ValueError("out of film")
        if kind == "transaction":
            client.transact(lambda t: job.done_in(t, result="paid"))
        if kind == "acknowledged early":
            job.done()
        return {"bytes": b"\xff\0", "text": "é\n", "retried": "2", "not storable": {}}.get(kind)

    ids = {kind: queue.put(kind) for kind in OUTCOMES}
    queue.work(render, keep_results=YEAR_SECONDS, until_empty=True)
    return ids


def outcomes(client: Client, name: str, ids: dict[str, str]) -> dict[str, list[object]]:
    queue = Queue(client, name)

    def result(job: str) -> str | None:
        try:
            value = queue.result(job, timeout=TIMEOUT_SECONDS)
        except ResultLost:
            return "ResultLost"
        return None if value is None else value.hex(" ")

    return {kind: [queue.find(job).attempts, result(job)] for kind, job in ids.items()}


class Owner:
    """Runs a partitioner in a thread. Each handler writes its token, fenced, when it starts."""

    def __init__(self, client: Client, name: str) -> None:
        self.tokens: dict[int, int] = {}
        self._client, self._name, self._started = client, name, threading.Semaphore(0)
        self._partitioner = Partitioner(client, name, PARTITIONS, ttl=YEAR_SECONDS)
        self._thread = threading.Thread(target=self._partitioner.run, args=(self._serve,), daemon=True)
        self._thread.start()

    def _serve(self, partition: Partition) -> None:
        self._client.set(f"{self._name}/tokens/{partition.number}", str(partition.token), fence=partition)
        self.tokens[partition.number] = partition.token
        self._started.release()
        partition.wait()

    def wait_for_all(self) -> list[int]:
        """Wait until a handler has started for each partition, and return the tokens."""
        for _ in range(PARTITIONS):
            assert self._started.acquire(timeout=TIMEOUT_SECONDS)
        return [self.tokens[number] for number in range(PARTITIONS)]

    def stop(self) -> None:
        self._partitioner.stop()
        self._thread.join()


def try_permit(client: Client, name: str) -> bool:
    """Take a permit for good, if one is free."""
    _held.append(semaphore := Semaphore(client, name, PERMITS, ttl=YEAR_SECONDS))
    return semaphore.acquire(timeout=0)


@dataclass
class Cast:
    """Each actor is in both containers, and refers back to the list."""

    by_name: dict[str, dict[str, Any]] = field(default_factory=dict)
    credits: list[dict[str, Any]] = field(default_factory=list)

    @command
    def hire(self, name: str) -> None:
        self.by_name[name] = actor = {"fee": 0, "colleagues": self.credits}
        self.credits.append(actor)

    @command
    def pay(self, name: str, fee: int) -> None:
        self.by_name[name]["fee"] += fee

    @query
    def fees(self, name: str) -> list[int]:
        return [actor["fee"] for actor in self.by_name[name]["colleagues"]]


def hire_cast(client: Client, name: str) -> None:
    """Leave one actor in a checkpoint, and one only in the log."""
    with Replicated(client, name, Cast) as cast:
        cast.call.hire("lead")
        cast.checkpoint()
        cast.call.hire("extra")
        cast.call.pay("extra", 1)


def pay_lead(client: Client, name: str) -> list[int]:
    """Pay through one reference, and return the fees as another one sees them."""
    with Replicated(client, name, Cast) as cast:
        cast.call.pay("lead", 100)
        return cast.call.fees("extra")
