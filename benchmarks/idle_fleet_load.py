"""The clients of idle_fleet.py. They use only the public API, so that any version's client can run them.

The process prints "ready" once all are registered, and idles until its stdin ends. Broken clients would be cheap, so it
then checks that every watch still works, and prints the number of lost leases.
"""

import asyncio
import json
import os
import random
import sys
from typing import NamedTuple

from zraft import AsyncClient, AsyncLease

TIMEOUT_SECONDS = 30  # starting a thousand clients saturates two cores
SERVICES = f"services/{os.getpid()}/"
CONFIG = f"config/{os.getpid()}"


class Service(NamedTuple):
    client: AsyncClient
    key: str
    lease: AsyncLease
    change: asyncio.Future[object]


async def start(endpoints: list[str], key: str, ttl: int, delay: float) -> Service:
    await asyncio.sleep(delay)
    client = AsyncClient(endpoints, TIMEOUT_SECONDS)
    lease = await client.lease(ttl)
    await client.set(key, "address", lease=lease)
    watch = await client.watch(CONFIG)
    return Service(client, key, lease, asyncio.ensure_future(anext(watch)))


async def is_lost(service: Service) -> bool:
    return service.lease.lost or await service.client.get(service.key) is None


async def run(endpoints: list[str], clients: int, ttl: int, ramp_up: float) -> None:
    services = await asyncio.gather(
        *(start(endpoints, f"{SERVICES}{number}", ttl, random.uniform(0, ramp_up)) for number in range(clients))
    )
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)

    lost = sum(await asyncio.gather(*map(is_lost, services)))
    await services[0].client.set(CONFIG, "changed")
    await asyncio.gather(*(service.change for service in services))
    print(lost, flush=True)
    os._exit(0)  # the cluster is discarded, so closing each client would only take time


if __name__ == "__main__":
    asyncio.run(run(*json.loads(sys.argv[1])))
