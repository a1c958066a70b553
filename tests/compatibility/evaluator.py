"""A client that a test controls, so that one test can interleave the calls of two versions of zraft.

Usage: evaluator.py ENDPOINTS CREDENTIALS. Evaluates each line of stdin as an expression, and prints the result as
JSON; bytes become text. Expressions can use `client`, the recipes, `RecipeLoad`, a thread `pool`, names assigned with
`:=`, and `import_module` for the modules in this directory. Only the API of 0.2.0 is used.
"""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

from zraft import Client, recipes
from zraft.local.cluster import eventually

pool = ThreadPoolExecutor()


class RecipeLoad:
    """Counts under a lock and passes each number through a queue. Two holders at once would produce a duplicate."""

    def __init__(self, client: Client) -> None:
        self._taken: list[int] = []
        self._stopping = False
        self._worker = pool.submit(self._work, client)

    def _work(self, client: Client) -> None:
        queue = recipes.Queue(client, "load/queue")
        while not self._stopping:
            with recipes.Lock(client, "load/lock") as lock:
                number = str(int(client.get("load/count") or 0) + 1)
                client.set("load/count", number, ttl=600, fence=lock)
            queue.put(number)
            with queue.take() as item:
                self._taken.append(int(item.value))
            time.sleep(0.05)  # tests compare the states of nodes, which needs moments without writes

    def wait_for_rounds(self, rounds: int) -> None:
        goal = len(self._taken) + rounds
        eventually("the load makes progress", lambda: len(self._taken) >= goal or self._worker.done(), 60)

    def stop(self) -> list[int]:
        """Return the numbers taken from the queue, or raise the worker's exception."""
        self._stopping = True
        self._worker.result(30)
        return self._taken


def as_text(value: object) -> str:
    return value.decode() if isinstance(value, bytes) else repr(value)


def main(endpoints: str, credentials: str) -> None:
    with Client(endpoints, 15.0, credentials) as client:
        names = {name: getattr(recipes, name) for name in recipes.__all__}
        names |= {"client": client, "pool": pool, "RecipeLoad": RecipeLoad}
        names["import_module"] = import_module
        for line in sys.stdin:
            print(json.dumps(eval(line, names), default=as_text), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
