"""An asyncio service of which one copy works, while the others wait as standbys. SIGTERM cancels its task."""

import asyncio
import contextlib
import logging
import signal
import socket
import time

import zraft
from zraft.recipes import AsyncElection


async def main():
    async def schedule():
        logging.info("leading")
        while election.is_leader:
            try:
                await client.set("schedule/checked", time.ctime(), fence=election)
            except (zraft.LockLost, zraft.Unavailable, zraft.OutcomeUnknown) as error:
                logging.warning("%s", error)
            await asyncio.sleep(1)

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with zraft.AsyncClient() as client:
        election = AsyncElection(client, "locks/scheduler", ttl=15)
        while True:
            await election.run(schedule, socket.gethostname())


logging.basicConfig(level=logging.INFO)
with contextlib.suppress(asyncio.CancelledError):
    asyncio.run(main())
