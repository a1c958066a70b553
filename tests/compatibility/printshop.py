"""An application written against 0.7.0, whose jobs fail in every way that leaves a record. It uses only that API.

Tests load it into evaluator.py to run it with either version.
"""

from __future__ import annotations

from contextlib import suppress
from threading import Event, Thread

from zraft import Client
from zraft.recipes import Item, Queue

YEAR_SECONDS = 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

TIMEOUT_SECONDS = 60
LONG_ERROR = "no paper\nin tray " + "é" * 300
"""A record has room for only a part of it."""

_held: list[Item] = []  # unreferenced ones would be released


def open_queue(client: Client, name: str, max_attempts: int = 5, retry_delay: float = 0) -> Queue:
    return Queue(client, name, ttl=YEAR_SECONDS, retry_delay=retry_delay, max_attempts=max_attempts)


def add_jobs(client: Client, name: str) -> dict[str, str]:
    """Leave jobs whose values say what has happened to them, and return their ids. "requeued" is still dead."""
    queue, ids = open_queue(client, name), {}

    def put(value: str) -> None:
        ids[value] = queue.put(value)

    for value in ("dead", "requeued"):
        put(value)
        fail(queue.take())
        fail(open_queue(client, name, max_attempts=2).take())

    put("dead after crashes")
    for _ in range(2):
        abandon(client, name, queue.take())
    assert open_queue(client, name, max_attempts=2).take(timeout=0) is None

    delaying = open_queue(client, name, retry_delay=YEAR_SECONDS)  # one object, so that retries can share a lease
    for value in ("delayed retry", "unwanted retry"):
        put(value)
        fail(delaying.take(), LONG_ERROR)

    put("timed out")
    delaying.work(lambda item: (delaying.stop(), Event().wait()), timeout=0.1, grace=TIMEOUT_SECONDS)

    put("claimed retry")
    fail(queue.take())
    _held.append(queue.take())

    put("claimed after a crash")
    abandon(client, name, queue.take())
    start_job(client, name)

    # Each of the others is held until the end, or it would be taken instead of the next.
    put("stopped after a crash")
    abandon(client, name, queue.take())
    stopping, worker = start_job(client, name)
    put("failed")
    first = queue.take()
    put("failed twice")
    fail(queue.take())
    second = queue.take()
    put("crashed")
    abandon(client, name, queue.take())
    fail(first)
    fail(second)
    stopping.stop()
    worker.join()
    return ids


def fail(item: Item, error: str = "paper jam") -> None:
    with suppress(ValueError), item:
        raise ValueError(error)


def abandon(client: Client, name: str, item: Item) -> None:
    """End the claim of a job that is still under its first key, as if its worker had crashed."""
    _held.append(item)
    (claim,) = client.range(f"{name}/claims/{item.id}")
    client.revoke_lease(claim.lease)


def start_job(client: Client, name: str) -> tuple[Queue, Thread]:
    """Let `work` start the next job, and never finish it."""
    queue, has_started = open_queue(client, name), Event()
    worker = Thread(target=lambda: queue.work(lambda item: (has_started.set(), Event().wait()), grace=0), daemon=True)
    worker.start()
    assert has_started.wait(TIMEOUT_SECONDS)
    return queue, worker


def drain(client: Client, name: str) -> dict[str, list[object]]:
    """End all claims and delays, and finish every job. Return the id, attempts and error of each by its value."""
    client.delete_prefix(f"{name}/claims/")  # from 0.17.0 on, the delays of other queues share their leases
    items: list[Item] = []
    open_queue(client, name).work(items.append, until_empty=True, grace=TIMEOUT_SECONDS)
    jobs = {item.value.decode(): [item.id, item.attempts, item.error] for item in items}
    assert len(jobs) == len(items), "a job ran twice"
    return jobs


def delete_and_drop_history(client: Client) -> int:
    """Delete keys beside `printers/`, and write more than a snapshot keeps. Return the revision before that."""
    client.set_many({"printers/a": "", "trays/a": "", "trays/b": "", "spool/a": "", "spool/b": ""})
    since = client.set("session", "", ttl=YEAR_SECONDS)
    client.delete("trays/a")
    client.delete_prefix("spool/")
    client.revoke_lease(client.range("session")[0].lease)
    for _ in range(40):
        client.set("filler", bytes(128 * 1024))
    client.set("filler", "")
    return since
