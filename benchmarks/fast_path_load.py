"""Runs a load of `fast_paths.py`, and prints JSON. Arguments: its name, `Settings`, and any gateway's address."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from typing import Any

import grpc
from feature_loads.scene import SMALL, TIMEOUT_SECONDS, Scene, Settings, expect, keys_of

from zraft import AsyncClient, AsyncTransaction, Client
from zraft.etcd import rpc_pb2 as pb

CLIENTS = 256
WATCHES = 1000


async def puts(scene: Scene) -> None:
    await scene.repeat(lambda number: scene.client.set(f"key/{number}", SMALL))


async def serial_gets(scene: Scene) -> None:
    for _ in range(50):  # a client opens its second connection only after some reads
        await scene.client.get("connected")
    await scene.repeat(lambda _: scene.client.get("connected"), callers=1)


async def gets_of_many_clients(scene: Scene) -> None:
    async with AsyncExitStack() as cleanup:
        endpoints = scene.settings.endpoints
        clients = [await cleanup.enter_async_context(AsyncClient(endpoints, TIMEOUT_SECONDS)) for _ in range(CLIENTS)]
        for _ in range(3):  # the nodes first have to notice the crowd
            await scene.repeat(lambda number: clients[number].get("connected"), callers=CLIENTS)


async def ranges(scene: Scene) -> None:
    folders = [scene.folder(500, number) for number in range(16)]
    await scene.repeat(lambda number: scene.client.range(folders[number % len(folders)]))


async def equal_watches(scene: Scene) -> None:
    since = await scene.client.revision()
    async with AsyncExitStack() as cleanup:
        watches = [await scene.client.watch("watched", since=since) for _ in range(100)]
        for watch in watches:
            await cleanup.enter_async_context(watch)

        async def change(_: int) -> None:
            await scene.client.set("watched", SMALL)
            for watch in watches:
                expect((await watch.next(TIMEOUT_SECONDS)).value, SMALL)

        await scene.repeat(change, callers=1)


async def contended_transactions(scene: Scene) -> None:
    async def increment(t: AsyncTransaction) -> None:
        t.set_json("total", await t.get_json("total", 0) + 1)

    await scene.repeat(lambda _: scene.client.transact(increment), callers=16)


@asynccontextmanager
async def _watching(keys: list[bytes]) -> AsyncIterator[Any]:
    """Yield a stream of the gateway that has a watch for each key."""
    async with grpc.aio.insecure_channel(sys.argv[3]) as channel:
        method = "/etcdserverpb.Watch/Watch"
        stream = channel.stream_stream(method, pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString)()
        for key in keys:
            await stream.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
        for _ in keys:
            expect((await stream.read()).created, True)
        yield stream


async def new_watches(scene: Scene) -> None:
    """Each new watch gets one event, and is canceled, beside many idle ones."""
    async with _watching(keys_of(b"watched/idle/", range(WATCHES))) as stream:
        rounds = count()

        async def watch_once(_: int) -> None:
            keys = keys_of(b"watched/%d/" % next(rounds), range(50))
            for key in keys:
                await stream.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
            ids = [(await stream.read()).watch_id for _ in keys]
            await scene.client.set_many(dict.fromkeys(keys, SMALL))
            expect([len((await stream.read()).events) for _ in keys], [1] * len(keys))
            for each in ids:
                await stream.write(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=each)))
            expect([(await stream.read()).canceled for _ in keys], [True] * len(keys))

        await scene.repeat(watch_once, items=50, callers=1)


async def progress_requests(scene: Scene) -> None:
    """There are too few watches for the shared feed, which would report their progress itself."""
    async with _watching(keys_of(b"watched/", range(100))) as stream:

        async def ask(_: int) -> None:
            revision = await scene.client.set("elsewhere", SMALL)
            await stream.write(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
            expect((await stream.read()).header.revision >= revision, True)

        await scene.repeat(ask, callers=1)


async def main() -> None:
    load, settings = globals()[sys.argv[1]], Settings(*json.loads(sys.argv[2]))
    with Client(settings.endpoints, TIMEOUT_SECONDS) as loader:
        async with AsyncClient(settings.endpoints, TIMEOUT_SECONDS) as client:
            await client.set("connected", "")
            await load(scene := Scene(settings, client, loader))
    print(json.dumps(scene.sample))


if __name__ == "__main__":
    asyncio.run(main())
