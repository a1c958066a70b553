"""Keys, transactions and leases."""

from functools import partial
from typing import Any

from feature_loads.scene import LARGE, SMALL, Scene, expect, for_both_clients, keys_of
from zraft import txn


async def put(scene: Scene, value: bytes = SMALL, **options: float) -> None:
    await scene.repeat(lambda number: scene.wait(scene.client.set(b"key/%d" % number, value, **options)))


async def get(scene: Scene, value: bytes = SMALL) -> None:
    async def step(number: int) -> None:
        expect(await scene.wait(scene.client.get(keys[number])), value)

    keys = keys_of(b"read/", range(scene.callers))
    scene.loader.set_many(dict.fromkeys(keys, value))
    await scene.repeat(step)


async def set_many(scene: Scene) -> None:
    values = dict.fromkeys(keys_of(b"many/", range(1000)), SMALL)
    await scene.repeat(lambda _: scene.wait(scene.client.set_many(values)), len(values), callers=1)


async def get_many(scene: Scene) -> None:
    keys = keys_of(scene.folder(1000), range(1000))
    await scene.repeat(lambda _: scene.wait(scene.client.get_many(keys)), len(keys), callers=1)


async def compare_and_put(scene: Scene, puts: int) -> None:
    async def step(number: int) -> None:
        writes = [txn.put(key, SMALL) for key in keys[number]]
        expect((await scene.wait(scene.client.txn([txn.key(keys[number][0]).version >= 0], writes))).succeeded, True)

    keys = [keys_of(b"txn/%d/" % number, range(puts)) for number in range(scene.callers)]
    await scene.repeat(step)


async def transact(scene: Scene, reads: int) -> None:
    """Read known keys in the fastest way that the version has, and write one."""

    def in_a_thread(transaction: Any) -> None:
        values = transaction.get_many(keys) if hasattr(transaction, "get_many") else list(map(transaction.get, keys))
        transaction.set("total", values[-1])

    async def in_a_task(transaction: Any) -> None:
        if hasattr(transaction, "get_many"):
            values = await transaction.get_many(keys)
        else:
            values = [await transaction.get(key) for key in keys]
        transaction.set("total", values[-1])

    keys = keys_of(scene.folder(reads), range(reads))
    await scene.repeat(lambda _: scene.wait(scene.client.transact(in_a_task if scene.is_async else in_a_thread)))


async def lease(scene: Scene) -> None:
    async def step(_: int) -> None:
        async with scene.entered(await scene.wait(scene.client.lease(60))):
            pass

    await scene.repeat(step)


LOADS = for_both_clients(
    "keys",
    {
        "set": put,
        "set of 64 KiB": partial(put, value=LARGE),
        "set with a TTL": partial(put, ttl=3600),
        "get": get,
        "get of 64 KiB": partial(get, value=LARGE),
        "key of a set_many of 1,000": set_many,
        "key of a get_many of 1,000": get_many,
        "lease, granted and revoked": lease,
    },
) + for_both_clients(
    "transactions",
    {
        "txn with 1 put": partial(compare_and_put, puts=1),
        "txn with 100 puts": partial(compare_and_put, puts=100),
        "transact with 1 read": partial(transact, reads=1),
        "transact with 100 reads": partial(transact, reads=100),
    },
)
