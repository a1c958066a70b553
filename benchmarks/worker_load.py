"""The workers of workers.py. They use only the public API, so that any version since 0.6.0 can run them."""

import json
import sys
import time

from zraft import Client
from zraft.recipes import Item, Queue

JOB_SECONDS = 2.0


def empty(job: Item) -> None:
    pass


def interrupted(job: Item) -> None:
    """The first attempt lasts until the fault, so that every job is interrupted."""
    while job.attempts == 1 and not job.lost:
        time.sleep(0.2)
    if job.attempts > 1:
        time.sleep(JOB_SECONDS)


if __name__ == "__main__":
    endpoints, name, queue_options, handler, work_options = json.loads(sys.argv[1])
    with Client(endpoints, 20) as client:
        client.revision()
        print("connected", flush=True)
        Queue(client, name, **queue_options).work(globals()[handler], handle_signals=True, **work_options)
