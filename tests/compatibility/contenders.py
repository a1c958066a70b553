"""Threads that share a queue and a lock with other processes, for evaluator.py."""

import os
import random
import time
from collections.abc import Callable
from concurrent.futures import Future
from threading import Event, Thread

from zraft import Client
from zraft.local.cluster import eventually
from zraft.recipes import Lock, Queue

QUEUE = "jobs"
STOP = "stop"
WORKERS = 2
TTL = 600  # nothing expires, so a repeated job or a second holder is always a bug
TIMEOUT_SECONDS = 60


def in_background(function: Callable[..., None], *arguments: object) -> Future[None]:
    """Run a function in a daemon thread. The threads of an executor would keep a failed process from exiting."""
    future: Future[None] = Future()

    def run() -> None:
        try:
            future.set_result(function(*arguments))
        except Exception as error:
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future


class Contenders:
    """A producer, workers that each end at a `STOP` job, and a thread that counts under the lock.

    The lock's holder creates the directory `marker`, which detects a second holder without relying on the cluster.
    """

    def __init__(self, endpoints: list[str], marker: str) -> None:
        self.produced: list[str] = []
        self.acknowledged: list[tuple[str, int]] = []  # job and attempts
        self.counted: list[tuple[int, int]] = []  # fencing token and number
        self._client = Client(endpoints, TIMEOUT_SECONDS)
        self._marker = marker
        self._stopping = Event()
        self._loops = [in_background(self._repeat, step) for step in (self._produce, self._count)]
        self._workers = [in_background(self._work) for _ in range(WORKERS)]

    def _repeat(self, step: Callable[[], None]) -> None:
        # Random pauses leave the lock free and the workers idle at times, and contended at others.
        while not self._stopping.wait(random.uniform(0, 0.2)):
            step()

    def _produce(self) -> None:
        queue = Queue(self._client, QUEUE)
        if queue.counts().waiting > 20:
            return
        for kind in ("plain", "plain", "delayed", "retried"):
            job = f"{kind} {os.getpid()} {len(self.produced)}"
            queue.put(job, delay=1 if kind == "delayed" else 0)
            self.produced.append(job)

    def _work(self) -> None:
        queue = Queue(self._client, QUEUE, ttl=TTL)
        while True:
            item = queue.take()
            job = item.value.decode()
            if job.startswith("retried") and item.attempts == 1:
                assert item.give_back(), f"lost the claim on {job}"
                continue
            assert item.done(), f"lost the claim on {job}"
            if job == STOP:
                return
            self.acknowledged.append((job, item.attempts))

    def _count(self) -> None:
        with Lock(self._client, "lock", ttl=TTL) as lock:
            os.mkdir(self._marker)
            number = int(self._client.get("count") or 0) + 1
            time.sleep(0.01)
            self._client.set("count", str(number), ttl=TTL)  # a fence would hide a second holder
            self.counted.append((lock.token, number))
            os.rmdir(self._marker)

    def wait_for_progress(self) -> None:
        """Wait until this process has acknowledged more jobs and held the lock again, or raise a thread's exception."""
        jobs = len(self.acknowledged) + 5
        holds = len(self.counted) + 2

        def has_progressed() -> bool:
            return len(self.acknowledged) >= jobs and len(self.counted) >= holds

        threads = [*self._loops, *self._workers]
        eventually(
            "the contenders make progress",
            lambda: has_progressed() or any(thread.done() for thread in threads),
            TIMEOUT_SECONDS,
        )
        for thread in threads:
            if thread.done():
                thread.result()

    def stop_producing_and_counting(self) -> None:
        self._stopping.set()
        for loop in self._loops:
            loop.result(TIMEOUT_SECONDS)

    def join_workers(self) -> None:
        for worker in self._workers:
            worker.result(TIMEOUT_SECONDS)
