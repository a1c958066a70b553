"""Runs one group of loads on a cluster, and prints a line of JSON for each. Arguments: the group, and `Settings`."""

import asyncio
import gc
import json
import sys
from contextlib import AsyncExitStack, suppress

from feature_loads import commands, keys, ranges, recipes
from feature_loads.scene import ASYNC, TIMEOUT_SECONDS, Load, Scene, Settings, Unsupported
from zraft import AsyncClient, Client

LOADS = [*keys.LOADS, *ranges.LOADS, *recipes.LOADS, *commands.LOADS]
GROUPS = list(dict.fromkeys(load.group for load in LOADS))


async def measure(load: Load, settings: Settings, loader: Client) -> None:
    async with AsyncExitStack() as cleanup:
        client: Client | AsyncClient
        if load.interface == ASYNC:
            client = await cleanup.enter_async_context(AsyncClient(settings.endpoints, TIMEOUT_SECONDS))
        else:
            client = cleanup.enter_context(Client(settings.endpoints, TIMEOUT_SECONDS))
        scene = Scene(settings, client, loader)
        await scene.wait(client.set("connected", ""))
        await load.run(scene)
    print(json.dumps([load.label.format(large=f"{settings.large:,}"), load.interface, scene.sample]), flush=True)


def main() -> None:
    group, settings = sys.argv[1], Settings(*json.loads(sys.argv[2]))
    with Client(settings.endpoints, TIMEOUT_SECONDS) as loader:
        for load in LOADS:
            if load.group == group:
                gc.collect()  # the garbage of one load must not count for the next
                with suppress(Unsupported):
                    asyncio.run(measure(load, settings, loader))


if __name__ == "__main__":
    main()
