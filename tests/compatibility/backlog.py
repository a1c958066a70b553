"""For `evaluator.py`: fills a queue with jobs in every state, and works on it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import batched

from zraft import Client
from zraft.recipes import Item, Queue


class Backlog:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._queue = Queue(client, "shop/jobs", ttl=60, retry_delay=1)
        self._done: list[str] = []
        self._resumed = threading.Event()

    def fill(self, count: int) -> list[str]:
        """Return the ids. A fiftieth of the jobs each is retried, delayed for a retry, dead, crashed or delayed."""
        queue, share, ids = self._queue, count // 50, []
        for batch in batched(range(count), 100, strict=False):
            puts = [queue.put_operation("job", priority=each % 3, delay=10 * (each % 50 == 0)) for each in batch]
            ids += self._client.txn([], puts).results

        def end(number: int, job: Item) -> None:
            with suppress(ValueError), job:
                if number % 4 == 0:
                    raise ValueError("retried")
                if number % 4 == 1:
                    job.give_back(delay=10)
                if number % 4 == 2:
                    job.reject("dead")
                if number % 4 == 3:
                    self._client.delete(job.held.keys.start)

        with ThreadPoolExecutor(16) as pool:
            list(pool.map(end, range(4 * share), list(pool.map(lambda _: queue.take(), range(4 * share)))))
        self._held = Queue(self._client, "shop/jobs", ttl=2).take()
        return ids

    def work(self, pause_after: int) -> None:
        """Acknowledge jobs in the background. Only `resume` lets it go beyond about `pause_after` of them."""
        self._held = None

        def handle(job: Item) -> None:
            if len(self._done) >= pause_after:
                self._resumed.wait()
            if job.token % 100 == 0:
                raise ValueError("now and then")
            if job.done():
                self._done.append(job.id)

        self._thread = threading.Thread(target=self._queue.work, args=[handle], kwargs={"concurrency": 16}, daemon=True)
        self._thread.start()

    def resume(self) -> None:
        self._resumed.set()

    def stop(self) -> list[str]:
        self._queue.stop()
        self._thread.join()
        return self._done
