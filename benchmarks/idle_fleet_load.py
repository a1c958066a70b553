"""The clients of idle_fleet.py. They use only the public API, so that any version's client can run them.

The process prints "ready" once all are registered, and idles until its stdin ends. Broken clients would be cheap, so it
then checks that every watch still works, and prints the number of lost leases.
"""

import asyncio
import json
import os
import random
import sys
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from zraft import AsyncClient, AsyncLease

TIMEOUT_SECONDS = 30  # starting a thousand clients saturates two cores
SERVICES = f"services/{os.getpid()}/"


class Service(NamedTuple):
    client: AsyncClient
    key: str
    lease: AsyncLease
    change: asyncio.Future[object]


async def start(connect: Callable[[], AsyncClient], key: str, config: str, ttl: int, delay: float) -> Service:
    await asyncio.sleep(delay)
    client = connect()
    lease = await client.lease(ttl)
    await client.set(key, "address", lease=lease)
    watch = await client.watch(config)
    return Service(client, key, lease, asyncio.ensure_future(anext(watch)))


async def is_lost(service: Service) -> bool:
    return service.lease.lost or await service.client.get(service.key) is None


async def run(endpoints: list[str], credentials: str, clients: int, own_keys: bool, ttl: int, ramp_up: float) -> None:
    connect = partial(AsyncClient, endpoints, TIMEOUT_SECONDS, credentials)
    configs = {
        f"{SERVICES}{number}": f"config/{os.getpid()}/{number}" if own_keys else "config/shared"
        for number in range(clients)
    }
    services = await asyncio.gather(
        *(start(connect, key, config, ttl, random.uniform(0, ramp_up)) for key, config in configs.items())
    )
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)

    lost = sum(await asyncio.gather(*map(is_lost, services)))
    await services[0].client.set_many(dict.fromkeys(configs.values(), "changed"))
    await asyncio.gather(*(service.change for service in services))
    print(lost, flush=True)
    os._exit(0)  # the cluster is discarded, so closing each client would only take time


if __name__ == "__main__":
    asyncio.run(run(*json.loads(sys.argv[1])))
