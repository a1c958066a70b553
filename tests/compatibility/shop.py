"""An application written against 0.3.0, whose credentials are restricted to `shop/`. It uses only that release's API.

Tests load it into evaluator.py to run it with either version.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from zraft import Client, PermissionDenied, QuotaExceeded
from zraft.local.cluster import eventually
from zraft.recipes import Item, Queue, Replicated, command, query

YEAR_SECONDS = 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

_claimed: list[Item] = []  # an unreferenced item would be released


@dataclass
class Orders:
    products: list[str] = field(default_factory=list)

    @command
    def place(self, product: str) -> int:
        self.products.append(product)
        return len(self.products)

    @query
    def placed(self) -> list[str]:
        return self.products


def store(client: Client, prefix: str) -> None:
    """Store a replicated object, a key with a TTL, and a queue with an item in every state."""
    with Replicated(client, f"{prefix}/orders", Orders) as orders:
        orders.call.place("in the checkpoint")
        orders.checkpoint()
        orders.call.place("after the checkpoint")
    client.set(f"{prefix}/cart", "tea", ttl=YEAR_SECONDS)

    queue = Queue(client, f"{prefix}/queue", ttl=YEAR_SECONDS, max_attempts=2)
    queue.put("dead")
    for _ in range(2):
        queue.take().give_back()
    queue.put("delayed", delay=YEAR_SECONDS)
    queue.put("claimed")
    _claimed.append(queue.take())
    queue.put("retried")
    queue.take().give_back()
    queue.put("waiting")


def contents(client: Client) -> dict[str, list[list[object]]]:
    """Return the shop's keys with their metadata, and its leases."""
    keys = [
        [each.key.hex(), each.value.hex(), each.version, each.create_revision, each.mod_revision, each.lease]
        for each in client.range("shop/")
    ]
    return {"keys": keys, "leases": [[lease.id, lease.ttl] for lease in client.leases()]}


class Load:
    """Passes the number of each order through a queue. A command that was applied twice would leave a gap.

    Each round also sends writes that nodes must reject, because a rejection is replicated state too.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._orders = Replicated(client, "shop/orders", Orders, checkpoint_every=20)
        self._taken: list[int] = []
        self._stopping = False
        self._worker = ThreadPoolExecutor().submit(self._work)

    def _work(self) -> None:
        queue = Queue(self._client, "shop/queue")
        while not self._stopping:
            queue.put(str(self._orders.call.place("tea")))
            with queue.take() as item:
                self._taken.append(int(item.value))
            self._expect(PermissionDenied, "billing/total", b"")
            if len(self._taken) % 5 == 0:
                self._expect(QuotaExceeded, "shop/large", bytes(1 << 20))
            time.sleep(0.05)  # tests compare the states of nodes, which needs moments without writes

    def _expect(self, rejection: type[Exception], key: str, value: bytes) -> None:
        try:
            self._client.set(key, value)
        except rejection:
            return
        raise AssertionError(f"setting {key} did not raise {rejection.__name__}")

    def wait_for_rounds(self, rounds: int) -> None:
        goal = len(self._taken) + rounds
        eventually("the load makes progress", lambda: len(self._taken) >= goal or self._worker.done(), 60)

    def stop(self) -> list[int]:
        """Return the numbers taken from the queue, or raise the worker's exception."""
        self._stopping = True
        self._worker.result(30)
        return self._taken

    def orders(self) -> int:
        """Return the number of orders that all replicas have placed."""
        return len(self._orders.call.placed())
