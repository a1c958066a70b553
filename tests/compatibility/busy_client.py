"""A client that writes, reads and watches until it is stopped.

Usage: busy_client.py NAME ENDPOINTS CROWD. It writes keys under NAME/ and watches all keys, as do CROWD more clients.
It confirms the first line on stdin with an empty one after its first call. The second line stops the writes, and is
confirmed too. The third is a revision: once all watches reach that revision, it prints its observations as JSON.
"""

import asyncio
import itertools
import json
import sys
import threading
import time

import zraft

PAUSE_SECONDS = 0.01
"""A pause between calls, so that tests can observe all nodes at the same applied index."""
TIMEOUT_SECONDS = 30.0
"""Long, because the test decides whether the slowest call was too slow."""


class Observations:
    """The results of all threads' calls."""

    def __init__(self) -> None:
        self.stopping = False
        self.failures: list[str] = []
        self.calls = 0
        self.slowest_seconds = 0.0
        self.changes: list[tuple[int, str, str]] = []
        self.crowd: list[list[tuple[int, str, str]]] = []

    def note(self, began: float, what: str, result: object, expected: object) -> None:
        """Record a completed call."""
        self.calls += 1
        self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - began)
        if result != expected:
            self.failures.append(f"{what} returned {result!r}, not {expected!r}")


def work(name: str, endpoints: str, observations: Observations) -> None:
    """Count with compare-and-swap, which fails if a write is applied twice, and read each value back."""
    with zraft.Client(endpoints, TIMEOUT_SECONDS) as client:
        key, before = f"{name}/thread", None
        for number in itertools.count():
            if observations.stopping:
                return
            began = time.monotonic()
            observations.note(began, f"cas {number}", client.cas(key, before, str(number)), True)
            before = str(number)
            began = time.monotonic()
            observations.note(began, f"get {number}", client.get(key), before.encode())
            time.sleep(PAUSE_SECONDS)


async def work_with_asyncio(name: str, endpoints: str, observations: Observations) -> None:
    """Set a key repeatedly, and check that each write is applied once and delivered to a watch once."""
    async with zraft.AsyncClient(endpoints, TIMEOUT_SECONDS) as client:
        key = f"{name}/task"
        watch = await client.watch(key)
        for number in itertools.count(1):
            if observations.stopping:
                return
            value = str(number).encode()
            began = time.monotonic()
            revision = await client.set(key, value)
            observations.note(began, f"set {number}", revision > 0, True)
            began = time.monotonic()
            (entry,) = await client.range(key)
            seen = (entry.value, entry.version, entry.mod_revision)
            observations.note(began, f"range {number}", seen, (value, number, revision))
            began = time.monotonic()
            change = await watch.next(timeout=TIMEOUT_SECONDS)
            observations.note(began, f"watch {number}", change and change[:3], (key.encode(), value, revision))
            await asyncio.sleep(PAUSE_SECONDS)


def watch_all(client: zraft.Client, observations: Observations) -> None:
    """Record every change to any key."""
    for change in client.watch("", prefix=True, since=0):
        observations.changes.append(row(change))


async def watch_in_a_crowd(endpoints: str, observations: Observations) -> None:
    """Record every change once more for each client of the crowd."""

    async def watch(changes: list[tuple[int, str, str]]) -> None:
        async with zraft.AsyncClient(endpoints, TIMEOUT_SECONDS) as client:
            async for change in await client.watch("", prefix=True, since=0):
                changes.append(row(change))

    await asyncio.gather(*map(watch, observations.crowd))


def row(change: zraft.Change) -> tuple[int, str, str]:
    return change.revision, change.key.decode(), (change.value or b"").decode()


def start_thread(observations: Observations, call, *arguments) -> threading.Thread:
    """Run `call` in a thread, and record any exception."""

    def run() -> None:
        try:
            call(*arguments, observations)
        except Exception as error:  # the test reports it
            observations.failures.append(f"{type(error).__name__}: {error}")

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def main(name: str, endpoints: str, crowd: str) -> None:
    observations = Observations()
    observations.crowd = [[] for _ in range(int(crowd))]
    with zraft.Client(endpoints, TIMEOUT_SECONDS) as client:
        start_thread(observations, watch_all, client)
        start_thread(observations, lambda *arguments: asyncio.run(watch_in_a_crowd(*arguments)), endpoints)
        threads = [
            start_thread(observations, work, name, endpoints),
            start_thread(observations, lambda *arguments: asyncio.run(work_with_asyncio(*arguments)), name, endpoints),
        ]
        sys.stdin.readline()
        while not (observations.calls or observations.failures):
            time.sleep(PAUSE_SECONDS)
        print(flush=True)

        sys.stdin.readline()
        observations.stopping = True
        for thread in threads:
            thread.join()
        print(flush=True)

        last, deadline = int(sys.stdin.readline()), time.monotonic() + TIMEOUT_SECONDS
        for changes in (observations.changes, *observations.crowd):
            while (not changes or changes[-1][0] < last) and time.monotonic() < deadline:
                time.sleep(PAUSE_SECONDS)
        print(json.dumps(vars(observations)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
