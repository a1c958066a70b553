"""A worker process whose jobs hang and fail as their values say. The one named "isolated" runs them in a child.

Usage: failing_worker.py ENDPOINTS FOLDER NAME. Each attempt appends a line to FOLDER/VALUE, which survives a kill.
"""

import sys
import time
from functools import partial
from pathlib import Path

from zraft import Client
from zraft.recipes import Item, Queue

MAX_ATTEMPTS = 5
TTL_SECONDS = 613
"""No claim expires by itself, so a repeated job is a bug."""


def handle(folder: Path, worker: str, job: Item) -> None:
    kind = job.value.decode().split()[0]
    with (folder / job.value.decode()).open("a") as attempts:
        attempts.write(f"{job.attempts} {worker}\n")
    while kind == "held" and (folder / "hold").exists():
        time.sleep(0.02)
    if job.attempts <= {"plain": 0, "held": 2, "flaky": 2, "hopeless": MAX_ATTEMPTS}[kind]:
        raise ValueError(f"attempt {job.attempts} fails")


def main(endpoints: str, folder: str, name: str) -> None:
    with Client(endpoints, 30, "") as client:
        queue = Queue(client, "jobs", ttl=TTL_SECONDS, retry_delay=0.05, max_attempts=MAX_ATTEMPTS)
        queue.work(partial(handle, Path(folder), name), **({"isolate": True} if name == "isolated" else {}))


if __name__ == "__main__":
    main(*sys.argv[1:])
