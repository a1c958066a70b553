"""A client of either version that starts writes of mixed kinds together. Tests control it through evaluator.py."""

import asyncio
import threading

from zraft import AsyncClient, txn
from zraft.local.cluster import eventually

SECONDS = 60.0
LARGE_BYTES = 800_000
READERS = 4
"""How many transactions read the large value twice. Their results exceed a session's cache, so some are deferred.

At feature level 5, the last plain `set` overtakes those.
"""


class Writer:
    """Writes in rounds under `name`, with one client, until it is stopped."""

    def __init__(self, endpoints: list[str], name: str) -> None:
        self._name = name
        self._stopping = False
        self._in_order: list[bool] = []
        self._thread = threading.Thread(target=asyncio.run, args=(self._run(endpoints),), daemon=True)
        self._thread.start()

    async def _run(self, endpoints: list[str]) -> None:
        async with AsyncClient(endpoints, SECONDS) as client:
            own = client.namespace(f"{self._name}/")
            await own.set("large", bytes(LARGE_BYTES))
            while not self._stopping:
                self._in_order.append(await self._round(own, len(self._in_order) + 1))
                await asyncio.sleep(0.2)  # tests compare the states of nodes, which needs moments without writes

    async def _round(self, client: AsyncClient, number: int) -> bool:
        """Check that each write is applied once. Return whether they were applied in the order of their start."""

        async def read_and_put() -> int:
            return (await client.txn([], [txn.put("key", ""), txn.get("large"), txn.get("large")])).revision

        writes = []
        for _ in range(READERS):
            writes += [client.set("key", "", ttl=600), read_and_put(), client.set("key", "")]
        *revisions, count = await asyncio.gather(*writes, client.increment("count"))
        assert (count, (await client.get_entry("key")).version) == (number, number * len(writes))
        return revisions == sorted(revisions)

    def wait_for_rounds(self, rounds: int) -> list[bool]:
        """Wait for rounds that have not begun yet, and return for each whether its writes kept their order."""
        first = len(self._in_order) + 1

        def is_done() -> bool:
            return len(self._in_order) >= first + rounds or not self._thread.is_alive()

        eventually("the writer makes progress", is_done, SECONDS)
        assert self._thread.is_alive()
        return self._in_order[first : first + rounds]

    def stop(self, since: int = 0) -> bool:
        """Return whether all rounds after this number of them kept their order."""
        assert self._thread.is_alive()
        self._stopping = True
        self._thread.join(SECONDS)
        return all(self._in_order[since:])

    @property
    def begun(self) -> int:
        return len(self._in_order) + 1
