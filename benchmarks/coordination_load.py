"""The load generator of coordination.py. It uses only the public API, so that any version's client can run it."""

import asyncio
import json
import sys
import time
from contextlib import AsyncExitStack

from python_load import VALUE, Recorder
from workload import Cell, Loaded

from zraft import AsyncClient, AsyncWatch
from zraft.recipes import AsyncCounter, AsyncLock, AsyncQueue

TIMEOUT_SECONDS = 60
CONNECTIONS_PER_SECOND = 100
SETTLE_SECONDS = 1.0  # for the workers to become idle


async def hand_over(writer: AsyncClient, clients: list[AsyncClient], cell: Cell) -> Loaded:
    holder, released = None, 0.0

    async def contend(lock: AsyncLock) -> None:
        nonlocal holder, released
        while not recorder.is_done():
            async with lock:
                if holder is not None and holder is not lock:
                    recorder.record(released)
                holder, released = lock, time.perf_counter()

    recorder = Recorder(cell)
    await asyncio.gather(*(contend(AsyncLock(client, "lock", ttl=60)) for client in clients))
    return recorder.result()


async def fan_out(writer: AsyncClient, clients: list[AsyncClient], cell: Cell) -> Loaded:
    received: asyncio.Queue[int] = asyncio.Queue()
    key = f"watched by {len(clients)}"  # the requests of an earlier load may still be pending

    async def follow(watch: AsyncWatch) -> None:
        async for change in watch:
            received.put_nowait(change.revision)

    async def publish() -> None:
        revision = await writer.set(key, VALUE)
        for _ in range(cell.in_flight):
            if await received.get() != revision:
                raise RuntimeError("a watcher received the wrong revision")

    watches = await asyncio.gather(*(clients[number % len(clients)].watch(key) for number in range(cell.in_flight)))
    followers = [asyncio.create_task(follow(watch)) for watch in watches]
    try:
        await publish()  # every watch is established before the clock starts
        recorder = Recorder(cell)
        for _ in recorder.timed():
            await publish()
        return recorder.result()
    finally:
        await cancel(followers)


async def idle_workers(writer: AsyncClient, clients: list[AsyncClient], cell: Cell) -> Loaded:
    done: asyncio.Queue[None] = asyncio.Queue()

    async def work(queue: AsyncQueue) -> None:
        while True:
            async with await queue.take():
                pass
            done.put_nowait(None)

    workers = [asyncio.create_task(work(AsyncQueue(client, "jobs"))) for client in clients]
    try:
        await asyncio.sleep(SETTLE_SECONDS)
        jobs, recorder = AsyncQueue(writer, "jobs"), Recorder(cell)
        for _ in recorder.timed():
            await jobs.put(VALUE)
            await done.get()
        return recorder.result()
    finally:
        await cancel(workers)


async def count(writer: AsyncClient, clients: list[AsyncClient], cell: Cell) -> Loaded:
    numbers: list[int] = []

    async def add(counter: AsyncCounter) -> None:
        for _ in recorder.timed():
            numbers.append(await counter.add())

    recorder = Recorder(cell)
    await asyncio.gather(*(add(AsyncCounter(client, "tickets")) for client in clients))
    if sorted(numbers) != list(range(min(numbers), min(numbers) + len(numbers))):
        raise RuntimeError("the counter skipped or repeated a number")
    return recorder.result()


async def cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


LOADS = {"lock": hand_over, "watch": fan_out, "queue": idle_workers, "counter": count}


async def connect(client: AsyncClient, number: int) -> None:
    """Connect at a fixed pace, so that the clients' periodic requests are spread alike in every measurement."""
    await asyncio.sleep(number / CONNECTIONS_PER_SECOND)
    await client.revision()


async def run(endpoints: list[str], connections: int, cell: Cell) -> Loaded:
    async with AsyncExitStack() as stack:
        writer, *clients = [
            await stack.enter_async_context(AsyncClient(endpoints, TIMEOUT_SECONDS)) for _ in range(1 + connections)
        ]
        await asyncio.gather(*(connect(client, number) for number, client in enumerate((writer, *clients))))
        seconds = cell.warm_up_seconds + cell.duration_seconds + TIMEOUT_SECONDS
        return await asyncio.wait_for(LOADS[cell.operation](writer, clients, cell), seconds)


def main() -> None:
    endpoints, connections, cell = json.loads(sys.argv[1])
    print(json.dumps(asyncio.run(run(endpoints, connections, Cell(*cell)))._asdict()))


if __name__ == "__main__":
    main()
