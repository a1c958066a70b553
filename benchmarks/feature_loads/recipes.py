"""Each recipe. The tasks of an `AsyncClient` contend only where the label says so."""

import itertools
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from threading import Lock
from typing import Any

from feature_loads.scene import (
    ASYNC,
    BLOCKING,
    LARGE,
    SMALL,
    TIMEOUT_SECONDS,
    Load,
    Scene,
    Unsupported,
    expect,
    for_both_clients,
)
from zraft.recipes import Queue, command

PARTITIONS = 64


async def hold(scene: Scene, make: Callable[[Scene, str], Any], is_shared: bool = False) -> None:
    async def step(number: int) -> None:
        expect(await scene.wait(locks[number].acquire()), True)
        await scene.wait(locks[number].release())

    locks = [make(scene, f"lock-{0 if is_shared else number}") for number in range(scene.callers)]
    await scene.repeat(step)


def _lock(scene: Scene, name: str) -> Any:
    return scene.recipe("Lock", name)


async def lead(scene: Scene) -> None:
    async def step(number: int) -> None:
        expect(await scene.wait(elections[number].campaign()), True)
        await scene.wait(elections[number].resign())

    elections = [scene.recipe("Election", f"election-{number}") for number in range(scene.callers)]
    await scene.repeat(step)


async def join(scene: Scene) -> None:
    async def step(number: int) -> None:
        await scene.wait(members[number].join())
        await scene.wait(members[number].leave())

    members = [scene.recipe("Party", "party") for _ in range(scene.callers)]
    await scene.repeat(step)


async def count(scene: Scene) -> None:
    counter = scene.recipe("Counter", "counter")
    await scene.repeat(lambda _: scene.wait(counter.add()))


async def own_partitions(scene: Scene) -> None:
    async def step(_: int) -> None:
        def stop_after_last() -> None:
            with lock:
                if next(started) == PARTITIONS:
                    partitioner.stop()

        def in_a_thread(partition: Any) -> None:
            stop_after_last()
            partition.wait(TIMEOUT_SECONDS)

        async def in_a_task(partition: Any) -> None:
            stop_after_last()
            await partition.wait(TIMEOUT_SECONDS)

        partitioner, started = scene.recipe("Partitioner", "partitions", PARTITIONS), itertools.count(1)
        await scene.wait(partitioner.run(in_a_task if scene.is_async else in_a_thread))

    lock = Lock()
    await scene.repeat(step, PARTITIONS, callers=1)


@dataclass
class Values:
    by_key: dict[int, bytes] = field(default_factory=dict)

    @command
    def put(self, key: int, value: bytes) -> None:
        self.by_key[key] = value


async def replicate(scene: Scene) -> None:
    keys = itertools.cycle(range(10_000))
    async with scene.entered(scene.recipe("Replicated", secrets.token_hex(4), Values)) as values:
        await scene.repeat(lambda _: scene.wait(values.call.put(next(keys), SMALL)))


async def submit(scene: Scene) -> None:
    queue = scene.recipe("Queue", secrets.token_hex(4))
    await scene.repeat(lambda _: scene.wait(queue.put(SMALL)))


def empty_job(job: object) -> None:
    pass


async def empty_task(job: object) -> None:
    pass


async def work(scene: Scene, per_second: int, value: bytes = SMALL, **options: Any) -> None:
    """Drain a backlog that should last as long as other loads. `per_second` is the estimated rate of one worker."""
    if "keep_results" in options and not hasattr(Queue, "result"):
        raise Unsupported
    options.setdefault("concurrency", scene.callers)
    name, jobs = (
        secrets.token_hex(4),
        max(1, round(per_second * scene.settings.seconds * options["concurrency"] ** 0.5)),
    )
    backlog, at_once = Queue(scene.loader, name), 10 if value is LARGE else 100
    for left in range(jobs, 0, -at_once):
        scene.loader.txn([], [backlog.put_operation(value) for _ in range(min(left, at_once))])
    queue = scene.recipe("Queue", name)
    time.sleep(0.05)
    with scene.timed():
        await scene.wait(queue.work(empty_task if scene.is_async else empty_job, until_empty=True, **options))
        scene.items = jobs
    expect(backlog.size(), 0)


LOADS = [
    *for_both_clients(
        "recipes",
        {
            "Lock, acquired and released": partial(hold, make=_lock),
            "Semaphore": partial(hold, make=lambda scene, name: scene.recipe("Semaphore", f"permits/{name}", 3)),
            "ReadWriteLock, read": partial(hold, make=lambda scene, name: scene.recipe("ReadWriteLock", name).reader()),
            "Election, won and resigned": lead,
            "Party, joined and left": join,
            "Counter.add": count,
            "partition, owned and given up": own_partitions,
            "Replicated command": replicate,
        },
    ),
    Load("recipes", "Lock, contended", ASYNC, partial(hold, make=_lock, is_shared=True)),
    *for_both_clients(
        "jobs",
        {
            "Queue.put": submit,
            "job of Queue.work": partial(work, per_second=800),
            "job of 64 KiB": partial(work, per_second=200, value=LARGE),
            "job with a result": partial(work, per_second=600, keep_results=3600),
        },
    ),
    Load("jobs", "job in 8 threads", BLOCKING, partial(work, per_second=800, concurrency=8)),
    Load("jobs", "job in a child process", BLOCKING, partial(work, per_second=2400, isolate=True)),
]
