"""A worker for `evaluator.py` that waits for jobs without a timeout."""

import threading

from zraft import Client
from zraft.recipes import Queue


class QueueWorker:
    """Finishes a job whose value begins with "hold" only while `may_finish` is set, and all others at once."""

    def __init__(self, client: Client, name: str) -> None:
        self.started: list[str] = []
        self.may_finish = threading.Event()
        self._acknowledged: list[str] = []
        self._in_job = threading.Lock()
        self._queue = Queue(client, name, ttl=30)
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def _work(self) -> None:
        while True:
            item = self._queue.take()
            value = item.value.decode()
            with self._in_job:
                self.started.append(value)
                if value.startswith("hold"):
                    self.may_finish.wait()
                if item.done():
                    self._acknowledged.append(value)

    def acknowledged(self) -> list[str]:
        """Return the jobs that this worker has removed from the queue, once it has finished the current one."""
        with self._in_job:
            assert self._thread.is_alive(), "the worker has failed: see stderr"
            return self._acknowledged.copy()
