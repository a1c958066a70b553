"""Ranges, scans, watches and mirrors. Each load reads the values that it gets."""

from functools import partial
from typing import Any

from feature_loads.scene import ASYNC, SMALL, TIMEOUT_SECONDS, Load, Scene, expect, for_both_clients, keys_of

REPLAYED_CHANGES = 2000


async def read_range(scene: Scene, size: int, is_shared: bool = False) -> None:
    async def step(number: int) -> None:
        entries = await scene.wait(scene.client.range(prefixes[number]))
        expect(sum([len(entry.value) for entry in entries]), size * len(SMALL))

    prefixes = [scene.folder(size, 0 if is_shared else number) for number in range(scene.callers)]
    await scene.repeat(step)


async def scan(scene: Scene) -> None:
    async def step(_: int) -> None:
        entries = scene.client.scan(prefix)
        sizes = [len(each.value) async for each in entries] if scene.is_async else [len(each.value) for each in entries]
        expect(sum(sizes), count * len(SMALL))

    count = scene.settings.large
    prefix = scene.folder(count)
    await scene.repeat(step, count, callers=1)


async def start_mirror(scene: Scene, count: int | None = None) -> None:
    async def step(_: int) -> None:
        async with scene.entered(scene.recipe("Mirror", prefix)) as mirror:
            expect(len(mirror), count)

    count = count or scene.settings.large
    prefix = scene.folder(count)
    await scene.repeat(step, count, callers=1)


async def update_mirror(scene: Scene) -> None:
    async def step(number: int) -> None:
        revision = await scene.wait(scene.client.set(keys[number], SMALL))
        expect(await scene.wait(mirror.wait_for(revision, TIMEOUT_SECONDS)), True)

    keys = keys_of(b"mirrored/", range(scene.callers))
    async with scene.entered(scene.recipe("Mirror", b"mirrored/")) as mirror:
        await scene.repeat(step)


async def notify(scene: Scene) -> None:
    async def step(number: int) -> None:
        await scene.wait(scene.client.set(keys[number], SMALL))
        expect((await scene.wait(watches[number].next(TIMEOUT_SECONDS))).value, SMALL)

    keys = keys_of(b"watched/", range(scene.callers))
    watches: list[Any] = [await scene.wait(scene.client.watch(key)) for key in keys]
    await scene.repeat(step)


async def replay(scene: Scene) -> None:
    async def step(_: int) -> None:
        async with scene.entered(await scene.wait(scene.client.watch(b"replayed/", prefix=True, since=since))) as watch:
            for _ in range(REPLAYED_CHANGES):
                expect((await scene.wait(watch.next(TIMEOUT_SECONDS))).value, SMALL)

    since = scene.loader.revision()
    scene.loader.set_many(dict.fromkeys(keys_of(b"replayed/", range(REPLAYED_CHANGES)), SMALL))
    await scene.repeat(step, REPLAYED_CHANGES, callers=1)


LOADS = [
    *for_both_clients("ranges", {f"range of {size}": partial(read_range, size=size) for size in (20, 500)}),
    Load("ranges", "the same range of 20", ASYNC, partial(read_range, size=20, is_shared=True)),
    Load("ranges", "the same range of 500", ASYNC, partial(read_range, size=500, is_shared=True)),
    *for_both_clients("bulk", {"key of a scan of {large}": scan, "key of a Mirror's start with {large}": start_mirror}),
    *for_both_clients(
        "watches",
        {
            "set, seen by a watch": notify,
            "change that a watch replays": replay,
            "set, seen by a Mirror": update_mirror,
            "key of a Mirror's start with 100": partial(start_mirror, count=100),
        },
    ),
]
