"""An application written against 0.17.0, with jobs that have paid in advance, rate limits and a `frozendict`.

It uses only that API, so that evaluator.py can run it with that version and every later one. Stored log entries
identify the code of `Prices`, so never change that class.
"""

from contextlib import suppress
from dataclasses import dataclass

from zraft import Client
from zraft.recipes import Queue, RateLimit, Replicated, command, query

CENTURY_SECONDS = 100 * 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

QUEUE = "laundry/loads"
STATES = {
    "done": "done",
    "done too": "done",
    "dead": "dead",
    "retried": "delayed",
    "put off": "delayed",
    "claimed": "claimed",
    "waiting": "waiting",
}
"""The state in which `fill` leaves each job."""

_workers: list[Queue] = []


def fill(client: Client) -> dict[str, str]:
    """Leave a unique job in each state, and return the ids."""
    queue = Queue(client, QUEUE, ttl=CENTURY_SECONDS, retry_delay=CENTURY_SECONDS)
    _workers.append(queue)
    ids = {}

    def put(name: str) -> None:
        ids[name] = queue.put(name, priority=len(ids), unique=name)

    put("done")
    put("done too")
    queue.work(lambda job: job.value.upper(), keep_results=CENTURY_SECONDS, until_empty=True)
    put("dead")
    queue.take().reject(ValueError("torn"))
    put("retried")
    with suppress(ValueError), queue.take():
        raise ValueError("still wet")
    put("put off")
    queue.take().release(delay=CENTURY_SECONDS)
    put("claimed")
    queue.take()
    put("waiting")
    return ids


def describe(client: Client, ids: dict[str, str]) -> dict[str, list[object]]:
    """Return what `find` knows of each job. A delay pauses while the cluster is down, so that omits `due_at`."""
    found = {name: Queue(client, QUEUE).find(job) for name, job in ids.items()}
    return {
        name: [job.state, job.attempts, job.error, job.priority, str(job.added_at), str(job.finished_at)]
        for name, job in found.items()
    }


def limits(client: Client) -> list[RateLimit]:
    """Return two limits that share a name."""
    return [RateLimit(client, "laundry/water", 10, per=CENTURY_SECONDS // divisor) for divisor in (1, 2)]


@dataclass
class Prices:
    lists: tuple[frozendict[str, int], ...] = ()

    @command
    def publish(self, prices: frozendict[str, int]) -> None:
        self.lists += (prices,)

    @query
    def history(self) -> tuple[frozendict[str, int], ...]:
        return self.lists


_replicas: list[Replicated[Prices]] = []


def publish_prices(client: Client) -> None:
    """Leave one list in a checkpoint, and one only in the log. Closing the object would take another checkpoint."""
    _replicas.append(prices := Replicated(client, "prices", Prices))
    prices.call.publish(frozendict(shirt=3))
    prices.checkpoint()
    prices.call.publish(frozendict(shirt=4))
