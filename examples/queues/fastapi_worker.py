"""Runs a worker in a FastAPI application. Pass `lifespan` as `FastAPI(lifespan=lifespan)`.

Routes add jobs with `await request.state.queue.put(...)`.
"""

import asyncio
from contextlib import asynccontextmanager

import zraft
from zraft.recipes import AsyncQueue


async def send(job):
    await asyncio.sleep(1)  # stands for a call of an asynchronous library


@asynccontextmanager
async def lifespan(app):
    async with zraft.AsyncClient() as client:
        queue = AsyncQueue(client, "emails", max_attempts=20)
        worker = asyncio.create_task(queue.work(send, concurrency=8, timeout=60))
        try:
            yield {"queue": queue, "worker": worker}
        finally:
            queue.stop()
            await worker
