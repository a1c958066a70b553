"""The clients of capacity.py. They use only the public API, so that any version's client can run them.

The process prints "ready" once all clients are at work. For each line on its stdin, it then prints the latencies of the
operations since the previous line, as a count and two percentiles. A wrong result or a failed call ends it.
"""

import asyncio
import json
import os
import random
import sys
import time
import traceback
from collections.abc import AsyncIterable, Awaitable, Callable, Coroutine
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from zraft import AsyncClient, txn

KEYS = 2_000
VALUE = b"v" * 256
RANGE_KEYS = 20
CALLS_PER_PUT = 10
CONNECTING_CLIENTS = 32  # at a time, because a thousand handshakes at once could cause an election
TIMEOUT_SECONDS = 60
OWN_PREFIX = b"own/%d/" % os.getpid()


class ZraftClient:
    def __init__(self, endpoints: list[str], number: int) -> None:
        self._client = AsyncClient(endpoints, TIMEOUT_SECONDS)

    async def get(self, key: bytes) -> bytes | None:
        return await self._client.get(key)

    async def put(self, key: bytes, value: bytes) -> None:
        await self._client.set(key, value)

    async def range(self, start: bytes, end: bytes) -> list[bytes]:
        return [value for _, value in await self._client.range(txn.Keys(start, end))]

    async def watch(self, key: bytes) -> AsyncIterable[bytes | None]:
        return (change.value async for change in await self._client.watch(key))


class EtcdClient:
    def __init__(self, endpoints: list[str], number: int) -> None:
        import aetcd

        member = urlsplit(endpoints[number % len(endpoints)])
        own_connection = {"grpc.use_local_subchannel_pool": 1}
        self._client = aetcd.Client(member.hostname, member.port, options=own_connection)

    async def get(self, key: bytes) -> bytes | None:
        entry = await self._client.get(key)
        return None if entry is None else entry.value

    async def put(self, key: bytes, value: bytes) -> None:
        await self._client.put(key, value)

    async def range(self, start: bytes, end: bytes) -> list[bytes]:
        return [entry.value for entry in await self._client.get_range(start, end)]

    async def watch(self, key: bytes) -> AsyncIterable[bytes | None]:
        return (event.kv.value async for event in await self._client.watch(key))


Client = ZraftClient | EtcdClient
latencies: list[float] = []


def key_of(number: int) -> bytes:
    return b"bench/%010d" % number


def expect(actual: object, expected: object, what: str) -> None:
    if actual != expected:
        raise RuntimeError(f"{what} returned a wrong result")


async def timed(operation: Awaitable[None]) -> None:
    began = time.perf_counter()
    await operation
    latencies.append(time.perf_counter() - began)


# ---- calls -----------------------------------------------------------------------------------------------------------


async def get(client: Client) -> None:
    expect(await client.get(key_of(random.randrange(KEYS))), VALUE, "a get")


async def put(client: Client) -> None:
    await client.put(key_of(random.randrange(KEYS)), VALUE)


async def read_range(client: Client) -> None:
    first = random.randrange(KEYS - RANGE_KEYS)
    expect(await client.range(key_of(first), key_of(first + RANGE_KEYS)), [VALUE] * RANGE_KEYS, "a range")


async def repeat(call: Callable[[Client], Awaitable[None]], client: Client) -> None:
    while True:
        await timed(call(client))


async def mix(client: Client) -> None:
    """Read each write back. The gaps between the puts are random, or all clients would write at the same time."""
    key = OWN_PREFIX + b"%d" % id(client)

    async def read_back(value: bytes) -> None:
        expect(await client.get(key), value, "a get after a put")

    while True:
        if random.randrange(CALLS_PER_PUT - 1):
            await timed(get(client))
        else:
            value = os.urandom(len(VALUE))
            await timed(client.put(key, value))
            await timed(read_back(value))


CALLS: dict[str, Callable[[Client], Coroutine[Any, Any, None]]] = {
    "get": partial(repeat, get),
    "mix": mix,
    "range": partial(repeat, read_range),
    "put": partial(repeat, put),
}


# ---- watches ---------------------------------------------------------------------------------------------------------


class Broadcast:
    """Changes a key whenever all watchers have received its previous value. An event's latency begins with its put.

    With a `pace` in events per second, it also waits for the time of the next change.
    """

    KEY = OWN_PREFIX + b"config"

    def __init__(self, watchers: int, pace: float) -> None:
        self._watchers = watchers
        self._interval = watchers / pace if pace else 0.0
        self._number = self._missing = 0
        self._put_at = 0.0
        self._all_received = asyncio.Event()

    @staticmethod
    def _value(number: int) -> bytes:
        return b"%0*d" % (len(VALUE), number)

    async def write(self, client: Client) -> None:
        due = time.perf_counter()
        while True:
            if self._interval:
                due = max(due + self._interval, time.perf_counter())  # catching up would exceed the pace
                await asyncio.sleep(due - time.perf_counter())
            self._number += 1
            self._missing, self._put_at = self._watchers, time.perf_counter()
            self._all_received.clear()
            await client.put(self.KEY, self._value(self._number))
            await self._all_received.wait()

    async def follow(self, values: AsyncIterable[bytes | None]) -> None:
        received = 0
        async for value in values:
            received += 1
            expect(value, self._value(received), "a watch")
            latencies.append(time.perf_counter() - self._put_at)
            self._missing -= 1
            if not self._missing:
                self._all_received.set()
        raise RuntimeError("a watch has ended")


# ---- the process -----------------------------------------------------------------------------------------------------


async def report() -> None:
    print("ready", flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        seconds = sorted(latencies)
        latencies.clear()
        p50_us, p99_us = (1e6 * seconds[int(share * len(seconds))] if seconds else 0 for share in (0.5, 0.99))
        print(json.dumps({"total": len(seconds), "p50_us": p50_us, "p99_us": p99_us}), flush=True)
    os._exit(0)


async def fill(client: Client) -> None:
    for first in range(0, KEYS, 100):
        await asyncio.gather(*(client.put(key_of(number), VALUE) for number in range(first, first + 100)))


async def run(store: str, endpoints: list[str], load: str, numbers: list[int], pace: float) -> None:
    connect = partial(EtcdClient if store == "etcd" else ZraftClient, endpoints)
    if load == "fill":
        await fill(connect(0))
        return await report()
    clients: list[Client] = []
    for first in range(0, len(numbers), CONNECTING_CLIENTS):
        group = [connect(number) for number in numbers[first : first + CONNECTING_CLIENTS]]
        await asyncio.gather(*map(get, group))
        clients += group
    if load == "watch":
        broadcast = Broadcast(len(clients), pace)
        watches = await asyncio.gather(*(client.watch(Broadcast.KEY) for client in clients))
        work = [*map(broadcast.follow, watches), broadcast.write(connect(numbers[0]))]
    else:
        work = [CALLS[load](client) for client in clients]
    await asyncio.gather(*work, report())


if __name__ == "__main__":
    try:
        asyncio.new_event_loop().run_until_complete(run(*json.loads(sys.argv[1])))
    except Exception:
        traceback.print_exc()
        os._exit(1)  # a normal exit would wait for the thread that reads stdin
