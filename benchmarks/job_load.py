"""The queue workers of applications.py. They use only the public API, so that any version's client can run them."""

import asyncio
import json
import multiprocessing
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from threading import Barrier, Timer
from typing import Any

from python_load import Recorder
from workload import Cell, Loaded

from zraft import AsyncClient, Client
from zraft.recipes import AsyncQueue, Queue

QUEUE = "jobs"
PUTS_IN_FLIGHT = 250
TIMEOUT_SECONDS = 20
RAN_EMPTY = "the queue ran empty; raise --backlog"
NOT_ACKNOWLEDGED = "a worker lost its job"


async def put_jobs(put: Callable[[bytes], Awaitable[object]], count: int) -> None:
    for remaining in range(count, 0, -PUTS_IN_FLIGHT):
        await asyncio.gather(*(put(b"") for _ in range(min(remaining, PUTS_IN_FLIGHT))))


async def top_up(endpoints: list[str], backlog: int) -> None:
    """Add jobs until zraft's queue has `backlog`."""
    async with AsyncClient(endpoints, TIMEOUT_SECONDS) as client:
        queue = AsyncQueue(client, QUEUE)
        await put_jobs(queue.put, backlog - await queue.size())


def start_together(cell: Cell, barrier: Barrier) -> Recorder:
    barrier.wait(TIMEOUT_SECONDS)
    return Recorder(cell)


def with_blocking_client(endpoints: list[str], cell: Cell, barrier: Barrier) -> Loaded:
    with Client(endpoints, TIMEOUT_SECONDS) as client:
        client.revision()  # connects before the clock starts
        queue = Queue(client, QUEUE)
        recorder = start_together(cell, barrier)
        if cell.operation == "work":
            Timer(cell.warm_up_seconds + cell.duration_seconds, queue.stop).start()
            queue.work(lambda item: recorder.record(time.perf_counter()))
        else:
            for _ in recorder.timed():
                if (item := queue.take(TIMEOUT_SECONDS)) and not item.done():
                    raise RuntimeError(NOT_ACKNOWLEDGED)
        if not queue.size():
            raise RuntimeError(RAN_EMPTY)
        return recorder.result()


async def with_async_client(endpoints: list[str], cell: Cell, barrier: Barrier) -> Loaded:
    async def handle(item: object) -> None:
        recorder.record(time.perf_counter())

    async def take() -> None:
        for _ in recorder.timed():
            if (item := await queue.take(TIMEOUT_SECONDS)) and not await item.done():
                raise RuntimeError(NOT_ACKNOWLEDGED)

    async with AsyncClient(endpoints, TIMEOUT_SECONDS) as client:
        await client.revision()
        queue = AsyncQueue(client, QUEUE)
        recorder = start_together(cell, barrier)
        if cell.operation == "work":
            asyncio.get_running_loop().call_later(cell.warm_up_seconds + cell.duration_seconds, queue.stop)
            await queue.work(handle, concurrency=cell.in_flight)
        else:
            await asyncio.gather(*(take() for _ in range(cell.in_flight)))
        if not await queue.size():
            raise RuntimeError(RAN_EMPTY)
        return recorder.result()


async def with_nats(endpoints: list[str], cell: Cell, barrier: Barrier) -> Loaded:
    import nats

    async def take(subscription: Any) -> None:
        for _ in recorder.timed():
            (message,) = await subscription.fetch(1, TIMEOUT_SECONDS)
            if not message.metadata.num_pending:
                raise RuntimeError(RAN_EMPTY)
            await message.ack_sync(TIMEOUT_SECONDS)

    async with await nats.connect(endpoints[0]) as connection:
        jetstream = connection.jetstream()
        subscriptions = [await jetstream.pull_subscribe_bind(QUEUE, QUEUE) for _ in range(cell.in_flight)]
        recorder = start_together(cell, barrier)
        await asyncio.gather(*map(take, subscriptions))
        return recorder.result()


def run_worker(library: str, endpoints: list[str], cell: Cell, barrier: Barrier) -> Loaded:
    if library == "nats":
        return asyncio.run(with_nats(endpoints, cell, barrier))
    if cell.in_flight > 1:
        return asyncio.run(with_async_client(endpoints, cell, barrier))
    return with_blocking_client(endpoints, cell, barrier)


def main() -> None:
    library, endpoints, cell, processes = json.loads(sys.argv[1])
    import_module(library)  # once, instead of in every worker
    context = multiprocessing.get_context("fork")
    with context.Manager() as manager, ProcessPoolExecutor(processes, context) as pool:
        barrier = manager.Barrier(processes)
        futures = [pool.submit(run_worker, library, endpoints, Cell(*cell), barrier) for _ in range(processes)]
        results = [future.result()._asdict() for future in futures]
    sums = {name: sum(result[name] for result in results) for name in ("ops_per_s", "errors", "total", "client_cpu_s")}
    # There are no latencies, because a handler of `work` sees neither the claim nor the acknowledgment.
    print(json.dumps(dict.fromkeys(Loaded._fields) | sums))


if __name__ == "__main__":
    main()
