"""Measures downtime by starting small writes at a fixed rate, whether or not earlier ones have completed."""

import asyncio
import threading
import time

from zraft import AsyncClient, ZraftError

PROBE_EVERY_SECONDS = 0.01
STEADY_SECONDS = 0.3
"""Service is back when writes have been acknowledged for this long, each within `STEADY_SECONDS`."""
FILLER_WINDOW = 256


class Prober:
    """Starts a write every 10 ms inside a `with` block. Times are monotonic seconds."""

    def __init__(self, endpoints):
        self._endpoints = endpoints
        self._stopping = threading.Event()
        self._acknowledged_at = []
        self._failures = []
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), name="prober", daemon=True)

    def __enter__(self):
        self._thread.start()
        self.wait_steady()
        return self

    def __exit__(self, kind, error, trace):
        self._stopping.set()
        self._thread.join(30)
        if error is None:
            assert not self._thread.is_alive(), "a probe never completed"
            assert not self._failures, self._failures[:3]

    async def _run(self):
        async with AsyncClient(self._endpoints, timeout=15.0) as client:
            tasks = set()
            due = time.monotonic()
            while not self._stopping.is_set():
                task = asyncio.create_task(self._probe(client))
                tasks.add(task)
                task.add_done_callback(tasks.discard)
                due = max(due + PROBE_EVERY_SECONDS, time.monotonic())
                await asyncio.sleep(due - time.monotonic())
            await asyncio.gather(*tasks)

    async def _probe(self, client):
        try:
            await client.set("probe", "x")
        except ZraftError as error:
            self._failures.append(str(error))
        else:
            self._acknowledged_at.append(time.monotonic())

    def longest_gap_seconds(self, since):
        """Return the longest time between two acknowledgements since the last one before `since`."""
        answers = list(self._acknowledged_at)
        before = [answer for answer in answers if answer < since][-1:]
        times = before + [answer for answer in answers if answer >= since] + [time.monotonic()]
        return max(after - earlier for earlier, after in zip(times, times[1:], strict=False))

    def wait_steady(self, seconds=20.0):
        """Wait until acknowledgements arrive as fast as writes begin."""
        deadline = time.monotonic() + seconds
        wanted = 0.5 * STEADY_SECONDS / PROBE_EVERY_SECONDS
        since = time.monotonic()
        while True:
            time.sleep(0.02)
            now = time.monotonic()
            if (
                now - since > STEADY_SECONDS
                and sum(a > now - STEADY_SECONDS for a in self._acknowledged_at[-200:]) >= wanted
            ):
                return
            assert now < deadline, f"no steady service within {seconds:g} s; failures: {self._failures[:3]}"


def fill(endpoints, entries):
    """Append entries to the log, whose length determines how much is replayed after an actor crashes."""

    async def run():
        async with AsyncClient(endpoints, timeout=30.0) as client:
            for first in range(0, entries, FILLER_WINDOW):
                batch = range(first, min(first + FILLER_WINDOW, entries))
                await asyncio.gather(*(client.set(f"filler/{number % 1000}", "x" * 256) for number in batch))

    asyncio.run(run())
