"""An application written against 0.16.0, with urgent and unique jobs, and a rate limit.

It uses only that API, so that evaluator.py can run it with that version and every later one.
"""

from __future__ import annotations

from zraft import Client
from zraft.recipes import Queue, RateLimit

CENTURY_SECONDS = 100 * 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data, or imports an export of it."""

ARRIVALS = {"checkup": 0, "fracture": 5, "cough": 0, "stroke": 9, "burn": 5}
"""The priority of each job, in the order in which they are added."""
TREATMENTS = ["stroke", "fracture", "burn", "checkup", "cough"]
CALLS = 3


def admit(client: Client, name: str) -> dict[str, str]:
    """Add each job unless that has happened, and return the ids."""
    queue = Queue(client, name)
    return {case: queue.put(case, priority=rank, once=case, within=CENTURY_SECONDS) for case, rank in ARRIVALS.items()}


def treat(client: Client, name: str) -> list[str]:
    """Run all jobs, and return them in the order in which they started."""
    started: list[str] = []
    Queue(client, name).work(lambda job: started.append(job.value.decode()), until_empty=True)
    return started


def try_call(client: Client, name: str) -> bool:
    return RateLimit(client, name, CALLS, per=CENTURY_SECONDS).acquire(blocking=False)
