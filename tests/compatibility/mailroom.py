"""An application written against 0.6.0, with queues that `work` serves. It uses only that API.

Tests load it into evaluator.py to run it with either version.
"""

from __future__ import annotations

from concurrent.futures import Future
from threading import Event, Thread

from zraft import Client
from zraft.recipes import Item, Lock, Queue

YEAR_SECONDS = 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

TIMEOUT_SECONDS = 60

_held: list[Item | Lock] = []  # unreferenced ones would be released


def open_queue(client: Client, name: str) -> Queue:
    return Queue(client, name, ttl=YEAR_SECONDS, retry_delay=0, max_attempts=3)


def add_unavailable_jobs(client: Client, name: str) -> str:
    """Leave dead, claimed and delayed jobs, whose values say what has happened to them. Return the id of "unwanted"."""

    def fail(item: Item) -> None:
        raise ValueError("undeliverable")

    def hang_on_second(item: Item) -> None:
        if item.value != b"done":
            has_started.set()
            Event().wait()

    queue = open_queue(client, name)
    queue.put("dead")
    queue.work(fail, until_empty=True)

    has_started = Event()
    queue.put("done")
    queue.put("claimed by work")  # in the transaction that acknowledges the first
    Thread(target=open_queue(client, name).work, args=(hang_on_second,), daemon=True).start()
    assert has_started.wait(TIMEOUT_SECONDS)

    queue.put("claimed retry")
    queue.take().give_back()
    _held.append(queue.take())
    queue.put("delayed retry")
    queue.take().give_back(delay=YEAR_SECONDS)
    queue.put("delayed", delay=YEAR_SECONDS)
    assert queue.cancel(queue.put("canceled", delay=YEAR_SECONDS))
    return queue.put("unwanted", delay=YEAR_SECONDS)


def add_waiting_jobs(client: Client, name: str) -> None:
    queue = open_queue(client, name)
    queue.put("waiting retry")
    queue.take().give_back()
    queue.put("waiting")
    client.transact(lambda transaction: queue.put_in(transaction, "from a transaction"))


def add_leased_keys(client: Client, name: str) -> None:
    """Their puts grant their leases."""
    client.set(f"{name}/session", "", ttl=YEAR_SECONDS + 0.437)
    lock = Lock(client, f"{name}/lock", ttl=YEAR_SECONDS)
    assert lock.acquire()
    _held.append(lock)


def start_idle_workers(endpoint: str, name: str, count: int) -> None:
    """Each has its own client, and so its own place in the line."""
    for _ in range(count):
        Thread(target=Queue(Client(endpoint, TIMEOUT_SECONDS, ""), name).take, daemon=True).start()


class Worker:
    """Runs `work` in the background. It fails the first attempt at each job whose value starts with "retried"."""

    def __init__(self, client: Client, name: str) -> None:
        self._queue = Queue(client, name, ttl=600, retry_delay=0)  # no claim expires, so a repeated job is a bug
        self._done: list[tuple[str, int]] = []
        self._ended: Future[None] = Future()
        Thread(target=self._work, daemon=True).start()

    def _work(self) -> None:
        try:
            self._queue.work(self._handle, concurrency=3)
            self._ended.set_result(None)
        except Exception as error:
            self._ended.set_exception(error)

    def _handle(self, item: Item) -> None:
        if item.value.startswith(b"retried") and item.attempts == 1:
            raise ValueError("the first attempt fails")
        self._done.append((item.value.decode(), item.attempts))

    def stop(self) -> list[tuple[str, int]]:
        """Return the jobs that have succeeded with their attempts, or raise the error that ended `work`."""
        self._queue.stop()
        self._ended.result(TIMEOUT_SECONDS)
        return self._done
