"""CPU time per completed operation of each recipe, with few and with many contenders.

Contenders are asyncio tasks that share one client or have one each. Each measurement, on a one-node cluster,
counts the CPU time of the clients and of the node. On one client the ratio should be at most 3. Requires Linux.
"""

import asyncio
import multiprocessing
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from itertools import product
from pathlib import Path
from threading import Barrier
from typing import Any, NamedTuple

import click
from rounds import Benchmark, Column, Results, Sample, interleaved, rounds_option

from zraft import AsyncClient, recipes
from zraft.cli.shared.program import Number
from zraft.client.aio import AsyncTransaction
from zraft.testing import Cluster

NAME = "contended"
TTL = 60.0
CLIENTS_PER_PROCESS = 20  # stays within the usual limit of 1,024 file descriptors
BARRIER_SECONDS = 120
Operation = Callable[[], Awaitable[object]]


async def hold(lock: Any) -> None:
    async with lock:
        await asyncio.sleep(0)


def read_or_write(client: AsyncClient, contender: int) -> Operation:
    lock = recipes.AsyncReadWriteLock(client, NAME, ttl=TTL)
    return partial(hold, lock.reader() if contender % 2 else lock.writer())


async def lead(election: recipes.AsyncElection) -> None:
    await election.campaign("candidate")
    await election.resign()


async def attend(party: recipes.AsyncParty) -> None:
    await party.join("member")
    await party.leave()


async def work(queue: recipes.AsyncQueue) -> None:
    """The queue holds about one job for each worker."""
    await queue.put("job")
    await hold(await queue.take())


async def relay(queue: recipes.AsyncQueue) -> None:
    """The queue holds a single job, so all other workers are idle."""
    await hold(await queue.take())
    await queue.put("job")


async def increment(transaction: AsyncTransaction) -> None:
    transaction.set(NAME, str(int(await transaction.get(NAME) or 0) + 1))


async def read_own_write(client: AsyncClient, mirror: recipes.AsyncMirror) -> None:
    await mirror.wait_for(await client.set(NAME, "value"))


async def make_operations(recipe: str, clients: list[AsyncClient], stack: AsyncExitStack) -> list[Operation]:
    """Return one operation for each contender; `clients` has the client of each."""
    if recipe == "mirror":
        mirrors = {each: await stack.enter_async_context(recipes.AsyncMirror(each, NAME)) for each in set(clients)}
        return [partial(read_own_write, client, mirrors[client]) for client in clients]
    return [OPERATIONS[recipe](client, contender) for contender, client in enumerate(clients)]


OPERATIONS: dict[str, Callable[[AsyncClient, int], Operation]] = {
    "lock": lambda client, _: partial(hold, recipes.AsyncLock(client, NAME, ttl=TTL)),
    "semaphore": lambda client, _: partial(hold, recipes.AsyncSemaphore(client, NAME, 3, ttl=TTL)),
    "read-write-lock": read_or_write,
    "election": lambda client, _: partial(lead, recipes.AsyncElection(client, NAME, ttl=TTL)),
    "party": lambda client, _: partial(attend, recipes.AsyncParty(client, NAME, ttl=TTL)),
    "queue": lambda client, _: partial(work, recipes.AsyncQueue(client, NAME, ttl=TTL)),
    "idle-queue": lambda client, _: partial(relay, recipes.AsyncQueue(client, NAME, ttl=TTL)),
    "counter": lambda client, _: recipes.AsyncCounter(client, NAME).add,
    "transact": lambda client, _: partial(client.transact, increment),
}
RECIPES = (*OPERATIONS, "mirror")
COLUMNS = (
    Column("CPU, ms/op", "cpu_ms", decimals=2),
    Column("in the node", "node_cpu_ms", decimals=2),
    Column("completed in time, %", "completed", 100),
)


def cpu_ns(pid: int) -> int:
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))


class Run(NamedTuple):
    """One measurement. Each contender does `repeats` operations, unless `seconds` pass first."""

    recipe: str
    shared: bool
    repeats: int
    seconds: float


async def compete(run: Run, endpoints: list[str], contenders: int, barrier: Barrier) -> tuple[int, int]:
    """Run some of the contenders. Return their CPU time in nanoseconds and the number of completed operations."""
    completed = 0

    async def repeat(operation: Operation) -> None:
        nonlocal completed
        for _ in range(run.repeats):
            await operation()
            completed += 1

    async with AsyncExitStack() as stack:
        clients = [AsyncClient(endpoints, timeout=120) for _ in range(1 if run.shared else contenders)]
        for client in clients:
            await stack.enter_async_context(client)
            await client.set("connected", "")
        operations = await make_operations(run.recipe, clients * contenders if run.shared else clients, stack)
        await asyncio.to_thread(barrier.wait, BARRIER_SECONDS)
        before = time.process_time_ns()
        tasks = [asyncio.create_task(repeat(operation)) for operation in operations]
        done, pending = await asyncio.wait(tasks, timeout=run.seconds)
        await asyncio.to_thread(barrier.wait, BARRIER_SECONDS)
        result = time.process_time_ns() - before, completed
        for task in pending:
            task.cancel()
        await asyncio.gather(*pending, return_exceptions=True)
        await asyncio.gather(*done)  # raises if an operation failed
    return result


def in_process(run: Run, endpoints: list[str], contenders: int, barrier: Barrier) -> tuple[int, int]:
    return asyncio.run(compete(run, endpoints, contenders, barrier))


def measure(cluster: Cluster, run: Run, contenders: int) -> Sample:
    with cluster.client() as client:
        client.delete_prefix(NAME)
        if run.recipe == "idle-queue":
            recipes.Queue(client, NAME).put("job")
    size = contenders if run.shared else CLIENTS_PER_PROCESS
    groups = [min(size, contenders - first) for first in range(0, contenders, size)]
    pid, context = cluster.nodes["n1"].pid, multiprocessing.get_context("fork")
    with context.Manager() as manager, ProcessPoolExecutor(len(groups), context) as pool:
        barrier = manager.Barrier(len(groups) + 1)
        futures = [pool.submit(in_process, run, cluster.endpoints, group, barrier) for group in groups]
        barrier.wait(BARRIER_SECONDS)
        before = cpu_ns(pid)
        barrier.wait(run.seconds + BARRIER_SECONDS)
        node_ns = cpu_ns(pid) - before
        client_ns, completed = map(sum, zip(*(future.result() for future in futures), strict=True))
    divisor = 1e6 * max(completed, 1)
    return {
        "cpu_ms": (client_ns + node_ns) / divisor,
        "node_cpu_ms": node_ns / divisor,
        "completed": completed / (contenders * run.repeats),
    }


@click.command(cls=Benchmark, help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(RECIPES))
@click.option("--clients", type=click.Choice(["one", "separate"]), help="Measure only this mode.")
@click.option("--contenders", nargs=2, type=click.IntRange(1), default=(10, 400), show_default=True)
@click.option("--operations", type=click.IntRange(1), default=400, show_default=True, help="For each measurement.")
@click.option("--seconds", type=Number(1), default=10.0, show_default=True, help="Limit of a measurement.")
@rounds_option
def main(
    names: tuple[str, ...],
    clients: str | None,
    contenders: tuple[int, int],
    operations: int,
    seconds: float,
    rounds: int,
) -> None:
    loads = list(product([clients] if clients else ["one", "separate"], names or RECIPES))
    results = Results(("recipe", "clients", "contenders"), COLUMNS, baselines=(str(contenders[0]),))
    with Cluster(nodes=1) as cluster:
        cluster.start()
        for mode, recipe in interleaved(loads, rounds):
            for count in contenders:
                run = Run(recipe, mode == "one", max(1, operations // count), seconds)
                results.add((recipe, mode, str(count)), measure(cluster, run, count))
    click.echo(results.table())


if __name__ == "__main__":
    main()
