"""Dramatiq on zraft, and on Redis with an fsync for every write.

This file is also the workers' module of actors. Import it as `framework_loads.dramatiq`, or it would hide Dramatiq.
"""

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

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from zraft.integrations.dramatiq import ZraftBroker
from zraft.local.cluster import eventually

PEER = "Redis"
THREADS = 8
DELAY_SAMPLES = 9
IDLE_SECONDS = 0.4
"""The pause before each sample. A Redis worker polls, and backs off to a second while it is idle."""

WAIT_SECONDS = 120.0


@contextmanager
def peer() -> Iterator[str]:
    """Run Redis, and yield its URL."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    options = ["--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes", "--appendfsync", "always"]
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(["redis-server", *options, "--save", ""], cwd=folder, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            eventually("Redis listens", lambda: _listens(port))
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.terminate()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _broker(kind: str, address: str) -> dramatiq.Broker:
    return ZraftBroker(endpoints=address) if kind == "zraft" else RedisBroker(url=address)


def set_up_worker() -> None:
    """Declare the actor, which appends the time of its start to a file."""
    dramatiq.set_broker(_broker(os.environ["BENCHMARK_KIND"], os.environ["BENCHMARK_ADDRESS"]))
    starts = os.open(os.environ["BENCHMARK_STARTS"], os.O_WRONLY | os.O_APPEND)

    @dramatiq.actor
    def empty() -> None:
        os.write(starts, b"%20.6f\n" % time.monotonic())


@contextmanager
def _worker(kind: str, address: str, starts: Path) -> Iterator[None]:
    settings = {"BENCHMARK_KIND": kind, "BENCHMARK_ADDRESS": address, "BENCHMARK_STARTS": str(starts)}
    command = [sys.executable, "-m", "dramatiq", "framework_loads.dramatiq:set_up_worker", "--processes=1"]
    command += [f"--threads={THREADS}", f"--log-file={starts.with_name('log')}"]
    with subprocess.Popen(command, cwd=Path(__file__).parents[1], env=os.environ | settings) as worker:
        try:
            yield
        finally:
            worker.send_signal(signal.SIGTERM)


def measure(kind: str, address: str, tasks: int) -> dict[str, float]:
    """Return the rates of enqueueing and of draining `tasks` messages, and the median delay of a single one."""
    broker = _broker(kind, address)

    def send() -> None:
        broker.enqueue(dramatiq.Message("default", "empty", (), {}, {}))

    def wait_for_starts(count: int) -> list[float]:
        eventually(f"{count} tasks have started", lambda: starts.stat().st_size >= 21 * count, WAIT_SECONDS)
        return sorted(map(float, starts.read_text().split()))

    broker.flush("default")  # which also connects
    began_at = time.monotonic()
    for _ in range(tasks):
        send()
    enqueue_seconds = time.monotonic() - began_at

    with tempfile.TemporaryDirectory() as folder:
        (starts := Path(folder, "starts")).touch()
        with _worker(kind, address, starts):
            times = wait_for_starts(tasks)
            delays = []
            for sample in range(1, DELAY_SAMPLES + 1):
                time.sleep(IDLE_SECONDS)
                sent_at = time.monotonic()
                send()
                delays.append(wait_for_starts(tasks + sample)[-1] - sent_at)
    return {
        "tasks_per_s": (tasks - 1) / (times[-1] - times[0]),
        "enqueue_per_s": tasks / enqueue_seconds,
        "delay_ms": 1000 * statistics.median(delays),
    }
