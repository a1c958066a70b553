"""Checks that one client's writes are applied in the order in which they started, or never (writes-in-order).

A write with an even number creates a key that is named after it, and the next write deletes that key. So each change
that a watch delivers identifies its write, even if that was canceled or has timed out.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from itertools import batched, count, pairwise
from random import Random

from zraft import txn
from zraft.chaos.verdict import CheckResult, Holds
from zraft.chaos.workload import TIMEOUT_SECONDS
from zraft.client.aio import AsyncClient
from zraft.client.values import Change
from zraft.errors import OutcomeUnknown, Unavailable
from zraft.protocol.levels import LEVEL_6

BURST = 8
PAUSE_SECONDS = 0.2
"""The maximum pause between bursts. It does not depend on responses, so writes pile up during a fault."""
ABANDON_SECONDS = 0.005
"""One write in five is canceled or times out within this time, which is about that of a response."""
TTL_SECONDS = 365 * 86_400
"""Outlasts the run, because an expiry would look like a late delete."""


class Pipeline:
    """One client that starts writes of mixed kinds without waiting for earlier ones, at the cluster's feature level."""

    def __init__(self, prefix: str = "", seed: int = 0, level: int = LEVEL_6) -> None:
        self._prefix = f"{prefix}pipeline/"
        self._rng = Random(f"{seed} pipeline")
        self._level = level
        self._stopping = level < LEVEL_6
        self.started = self.acknowledged = 0
        self.futile_deletes: set[int] = set()
        """The numbers of the deletes that found no key."""

    def stop(self) -> None:
        self._stopping = True

    async def run(self, endpoints: Sequence[str]) -> None:
        async with AsyncClient(endpoints, TIMEOUT_SECONDS) as client, asyncio.TaskGroup() as tasks:
            # A burst ends with a put, so that the final keys show whether a watch has caught up.
            for burst in batched(count(1), BURST, strict=True):
                if self._stopping:
                    return
                for number in burst:
                    fate, soon = self._rng.random(), self._rng.uniform(ABANDON_SECONDS / 10, ABANDON_SECONDS)
                    task = tasks.create_task(self._write(client, number, soon if fate < 0.1 else None))
                    if fate > 0.9:
                        asyncio.get_running_loop().call_later(soon, task.cancel)
                await asyncio.sleep(self._rng.uniform(0.0, PAUSE_SECONDS))

    async def _write(self, client: AsyncClient, number: int, timeout: float | None) -> None:
        self.started += 1
        with suppress(Unavailable, OutcomeUnknown):
            if not await self._start(client, number, timeout) and number % 2:
                self.futile_deletes.add(number)
            self.acknowledged += 1

    def _start(self, client: AsyncClient, number: int, timeout: float | None) -> Awaitable[object]:
        key = f"{self._prefix}{number - number % 2}/"
        if number % 2:
            return self._rng.choice((client.delete, client.delete_prefix))(key, timeout=timeout)
        match self._rng.randrange(5):
            case 0:
                return client.set(key, "", timeout=timeout)
            case 1:
                return client.set(key, "", ttl=TTL_SECONDS, timeout=timeout)
            case 2:
                return client.cas(key, None, "", timeout=timeout)
            case 3:
                return client.increment(key, timeout=timeout)
        return client.txn([txn.key(key).version == 0], then=[txn.put(key, "")], timeout=timeout)

    def applied(self, changes: Iterable[Change]) -> list[int]:
        """Return the numbers of the writes that made these changes. Each has taken one revision."""
        ours = (change for change in changes if change.key.startswith(self._prefix.encode()))
        return [int(change.key.split(b"/")[-2]) + (change.value is None) for change in ours]

    def check(self, changes: Iterable[Change]) -> CheckResult:
        """Check the order of the writes, given the changes that a watch has delivered."""
        name = "write order"
        if self._level < LEVEL_6:
            detail = f"needs feature level {LEVEL_6}, and the cluster is at {self._level}: finish its upgrade"
            return CheckResult(name, Holds.NOT_CHECKED, detail)
        numbers = self.applied(changes)
        swapped = [(late, early) for early, late in pairwise(numbers) if late <= early]
        swapped += [(number, number + 1) for number in numbers if number + 1 in self.futile_deletes]
        if swapped:
            detail = "write {} was applied after write {}".format(*min(swapped))
            return CheckResult(name, Holds.NO, f"{detail} of the same client, on the keys under {self._prefix}")
        detail = f"{self.started:,} pipelined writes; {self.started - self.acknowledged:,} canceled or timed out"
        return CheckResult(name, Holds.YES, detail).based_on(len(numbers))
