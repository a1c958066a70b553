"""A worker that runs a program for each job. reports.service starts it as /opt/reports/worker.py."""

import logging
import subprocess

import zraft
from zraft.recipes import Queue

logging.basicConfig(level=logging.INFO)


def render(job):
    subprocess.run(["/opt/reports/make-report", job.value], check=True)


if __name__ == "__main__":
    with zraft.Client() as client:
        queue = Queue(client, "reports", max_attempts=20)
        queue.work(render, isolate=True, concurrency=4, timeout=600, grace=30, handle_signals=True)
