"""Celery with zraft or Redis as its broker and result backend. Both acknowledge late, and store each result."""

import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from celery import Celery

import zraft.integrations.celery  # noqa: F401 (registers zraft://)
from zraft.local.cluster import eventually

PEER = "Redis"
CONCURRENCY = 4
DELAY_SAMPLES = 40
PATIENCE_SECONDS = 120

TASKS = """
import time

import zraft.integrations.celery
from celery import Celery

app = Celery(**{settings!r})

@app.task(name="clock")
def clock():
    return time.time()
"""


@contextmanager
def peer() -> Iterator[str]:
    """Run a Redis that syncs each write, as zraft does."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    def is_listening() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always".split()
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(["redis-server", *options, "--save", ""], cwd=folder, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            eventually("Redis listens", is_listening)
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.terminate()


@contextmanager
def worker(settings: dict[str, object]) -> Iterator[None]:
    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", f"--concurrency={CONCURRENCY}"]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "tasks.py").write_text(TASKS.format(settings=settings))
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen([*command, "--without-mingle"], cwd=folder, process_group=0, **quiet) as process:
            try:
                yield
            finally:
                os.killpg(process.pid, signal.SIGKILL)


def measure(kind: str, address: str, tasks: int) -> dict[str, float]:
    url, options = ("zraft://", {"endpoints": address}) if kind == "zraft" else (address, {})
    settings = {"broker": url, "backend": url, "broker_transport_options": options, "task_acks_late": True}
    settings["task_default_queue"] = f"benchmark-{time.time_ns()}"
    with Celery(set_as_current=False, **settings) as app:
        ids = [app.send_task("clock").id]  # also connects
        began = time.perf_counter()
        ids += [app.send_task("clock").id for _ in range(tasks)]
        enqueue_seconds = time.perf_counter() - began
        with worker(settings):
            app.AsyncResult(ids[-1]).get(PATIENCE_SECONDS)  # reading the others now would slow the worker down
            starts = [app.AsyncResult(each).get(PATIENCE_SECONDS) for each in ids]
            delays = []
            for _ in range(DELAY_SAMPLES):
                time.sleep(0.02)
                sent_at = time.time()
                delays.append(app.send_task("clock").get(PATIENCE_SECONDS) - sent_at)
    return {
        "tasks_per_s": tasks / (max(starts) - min(starts)),
        "enqueue_per_s": tasks / enqueue_seconds,
        "delay_ms": 1000 * statistics.median(delays),
    }
