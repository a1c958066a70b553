"""Partitioners that run in virtual time, and handlers that misbehave."""

import asyncio
from contextlib import suppress

from zraft.recipes import AsyncPartitioner


class Process:
    """Runs a partitioner until the test ends. `started` has the argument of each call of the handler."""

    def __init__(self, node, count, handler=lambda partition: partition.wait(), *, name="a", ttl=15, **options):
        self.started = []

        async def serve(partition):
            self.started.append(partition)
            await handler(partition)

        self.partitioner = AsyncPartitioner(node.client, name, count, ttl=ttl)
        self.task = asyncio.create_task(self.partitioner.run(serve, **options))
        node.exits.push_async_callback(self.stop)

    @property
    def held(self):
        return {each.number: each for each in self.started if not each.lost}

    async def stop(self):
        self.partitioner.stop()
        await asyncio.wait([self.task])


async def started(node, *arguments, **options):
    process = Process(node, *arguments, **options)
    await asyncio.sleep(0.5)
    return process


async def never_return(partition):
    await asyncio.Event().wait()


async def block(seconds):
    """Sleep like a thread, which cannot be canceled."""
    now = asyncio.get_running_loop().time
    end = now() + seconds
    while now() < end:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(end - now())


async def fail(partition):
    raise OSError("read-only file system")
