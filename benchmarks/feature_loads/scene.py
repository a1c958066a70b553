"""What a load needs: a client, its data, and a stopwatch.

Each load is written once, as a coroutine, for both clients. It passes each call's result to `Scene.wait`, which awaits
it if the client is an `AsyncClient`. A `Client` has one caller, and an `AsyncClient` has `TASKS`.
"""

import asyncio
import resource
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, NamedTuple

import machine

from zraft import AsyncClient, Client, recipes
from zraft.bench import cpu

TASKS = 64
TIMEOUT_SECONDS = 60
SMALL, LARGE = b"v" * 256, b"v" * 65_536
SETTLE_SECONDS = 0.05  # for the followers, which apply a write after its caller has the response

BLOCKING, ASYNC, COMMAND_LINE = "Client", "AsyncClient", "zraft-cli"


class Load(NamedTuple):
    """`label` names the item that is counted. `{large}` in it stands for the number of keys of a large input."""

    group: str
    label: str
    interface: str
    run: Callable[[Scene], Awaitable[None]]


def for_both_clients(group: str, loads: dict[str, Callable[[Scene], Awaitable[None]]]) -> list[Load]:
    return [Load(group, label, interface, run) for label, run in loads.items() for interface in (BLOCKING, ASYNC)]


class Settings(NamedTuple):
    endpoints: list[str]
    node_pids: list[int]
    seconds: float
    large: int


class Unsupported(Exception):
    """This version lacks the feature."""


class Scene:
    """One load's client, and its measurement."""

    def __init__(self, settings: Settings, client: Client | AsyncClient, loader: Client) -> None:
        self.settings, self.loader = settings, loader
        self.client: Any = client
        self.is_async = isinstance(client, AsyncClient)
        self.callers = TASKS if self.is_async else 1
        self.wait: Callable[[Any], Awaitable[Any]] = (lambda call: call) if self.is_async else _ready
        self.items = 0
        self.sample: dict[str, float] = {}

    def recipe(self, name: str, *arguments: object, **options: object) -> Any:
        """Create the recipe that suits the client."""
        kind = getattr(recipes, f"Async{name}" if self.is_async else name, None)
        if kind is None:
            raise Unsupported
        return kind(self.client, *arguments, **options)

    @asynccontextmanager
    async def entered(self, manager: Any) -> AsyncIterator[Any]:
        if self.is_async:
            async with manager as value:
                yield value
        else:
            with manager as value:
                yield value

    def folder(self, count: int, number: int = 0) -> bytes:
        """Return a prefix that has `count` keys. Each `number` has its own."""
        prefix = b"%d/%03d/" % (count, number)
        if self.loader.get(keys_of(prefix, [count - 1])[0]) is None:
            for first in range(0, count, 10_000):
                self.loader.set_many(dict.fromkeys(keys_of(prefix, range(first, min(count, first + 10_000))), SMALL))
            time.sleep(count / 50_000)  # for the snapshots that this causes
        return prefix

    @contextmanager
    def timed(self) -> Iterator[None]:
        """Measure the block, which adds what it has done to `items`."""
        self.items = 0
        before, began = self._clocks(), time.monotonic()
        yield
        seconds = time.monotonic() - began
        time.sleep(SETTLE_SECONDS)
        nodes, client, total = (after - earlier for earlier, after in zip(before, self._clocks(), strict=True))
        self.sample = {
            "ops_per_s": self.items / seconds,
            "nodes_cpu_s_per_1000": 1000 * nodes / self.items,
            "client_cpu_s_per_1000": 1000 * client / self.items,
            "others_cores": (total - nodes - client) / (seconds + SETTLE_SECONDS),
        }

    async def repeat(self, step: Callable[[int], Awaitable[Any]], items: int = 1, callers: int | None = None) -> None:
        """Measure callers that repeat `step` with their own number. It handles `items` each time."""

        async def caller(number: int, end: float) -> None:
            while True:
                await step(number)
                self.items += items
                if time.monotonic() >= end:
                    return

        async def run(seconds: float) -> None:
            end = time.monotonic() + seconds
            await asyncio.gather(*(caller(number, end) for number in range(callers or self.callers)))

        if items < self.settings.large:  # a large step is its own warm-up
            await run(0)
        with self.timed():
            await run(self.settings.seconds)

    def _clocks(self) -> tuple[float, float, float]:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        own = time.process_time() + children.ru_utime + children.ru_stime
        return machine.cpu_seconds(self.settings.node_pids), own, cpu.of_machine()


def keys_of(prefix: bytes, numbers: Iterable[int]) -> list[bytes]:
    return [b"%s%08d" % (prefix, number) for number in numbers]


def expect(found: object, expected: object) -> None:
    """Fail a load that has not done its work."""
    if found != expected:
        raise RuntimeError(f"expected {expected!r:.50}, but got {found!r:.50}")


async def _ready(value: Any) -> Any:
    return value
