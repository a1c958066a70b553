#!/usr/bin/env python3
"""Logs in once, and keeps using the token while the server restarts. Usage: password_client.py etcd3|aetcd PORT CA

The user is `app`, with the prefix `app/`. Reads the password from stdin. Then it runs its checks and prints "ok" for
each further line. Only etcd3 uses TLS, without which it cannot send a token.
"""

import asyncio
import sys


def with_etcd3(port: int, ca: str, password: str) -> None:
    import etcd3

    client = etcd3.client("127.0.0.1", port, ca_cert=ca, user="app", password=password, timeout=30)
    lease = client.lease(600)
    while sys.stdin.readline():
        events, cancel = client.watch("app/etcd3")
        client.put("app/etcd3", "v", lease=lease)
        assert next(events).value == client.get("app/etcd3")[0] == b"v"
        assert lease.refresh()[0].TTL == 600
        cancel()
        print("ok", flush=True)


async def with_aetcd(port: int, password: str) -> None:
    import aetcd

    async with aetcd.Client("127.0.0.1", port, username="app", password=password, timeout=30) as client:
        lease = await client.lease(600)
        while await asyncio.to_thread(sys.stdin.readline):
            watch = await client.watch(b"app/aetcd")
            await client.put(b"app/aetcd", b"v", lease=lease)
            assert (await anext(aiter(watch))).kv.value == (await client.get(b"app/aetcd")).value == b"v"
            assert (await lease.refresh()).TTL == 600
            await watch.cancel()
            print("ok", flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "etcd3":
        with_etcd3(int(sys.argv[2]), sys.argv[3], input())
    else:
        asyncio.run(with_aetcd(int(sys.argv[2]), input()))
