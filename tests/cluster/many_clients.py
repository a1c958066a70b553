"""Opens clients until the file limit of 8,192 is exceeded, and prints what happened as JSON.

Usage: many_clients.py sync|async ENDPOINTS CREDENTIALS
"""

import asyncio
import json
import os
import resource
import sys
from concurrent.futures import ThreadPoolExecutor

import zraft
from zraft.net.dealer import CHECK_SECONDS

CLIENTS = 500
FILE_LIMIT = 8192
kind, endpoints, credentials = sys.argv[1:]


async def call(method, *arguments, **options):
    if kind == "async":
        return await method(*arguments, **options)
    return await asyncio.to_thread(method, *arguments, **options)


def new_client():
    return (zraft.AsyncClient if kind == "async" else zraft.Client)(endpoints, timeout=30, credentials=credentials)


async def use(client):
    """Write, and talk to every node. Return how many nodes responded."""
    await call(client.set, "k", "v")
    return sum("error" not in report for report in await call(client.status))


async def on_each(clients, action):
    """Return the results of `action` for all clients, ten at a time."""
    results = []
    for start in range(0, len(clients), 10):
        results += await asyncio.gather(*map(action, clients[start : start + 10]))
    return results


async def settled_descriptors(clients):
    """Return the number of open files once it has stopped falling.

    A connection frees the descriptors of its handshake monitor only when it is used again. Left to the clients' timers,
    that could happen during the shortage, and end it.
    """
    await asyncio.sleep(CHECK_SECONDS)
    await on_each(clients, use)
    earlier, count = FILE_LIMIT, len(os.listdir("/dev/fd"))
    while count < earlier:
        await asyncio.sleep(1)
        earlier, count = count, len(os.listdir("/dev/fd"))
    return count


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(10))
    before = len(os.listdir("/dev/fd"))
    clients = [new_client() for _ in range(CLIENTS)]
    responded = await on_each(clients, use)
    used = len(os.listdir("/dev/fd")) - before

    # Other files take most of the remaining descriptors, because a node accepts only so many connections.
    files = [os.dup(2) for _ in range(FILE_LIMIT - await settled_descriptors(clients) - 50)]
    extra = [new_client() for _ in range(40)]
    results = await asyncio.gather(*(call(each.get, "k", timeout=2) for each in extra), return_exceptions=True)
    errors = [repr(result) for result in results if result != b"v"]
    values = await on_each(clients, lambda client: call(client.get, "k"))

    for descriptor in files:
        os.close(descriptor)
    await on_each(clients, lambda client: call(client.close))
    values += await on_each(extra, lambda client: call(client.get, "k"))
    await on_each(extra, lambda client: call(client.close))
    left = len(os.listdir("/dev/fd")) - before
    read = values.count(b"v")
    print(json.dumps({"responded": responded, "used": used, "errors": errors, "read": read, "left": left}))


resource.setrlimit(resource.RLIMIT_NOFILE, (FILE_LIMIT, FILE_LIMIT))
asyncio.run(main())
