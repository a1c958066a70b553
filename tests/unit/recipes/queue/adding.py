"""The three ways to add a job."""

import pytest


async def by_put(client, queue, **options):
    return await queue.put("job", **options)


async def by_operation(client, queue, **options):
    return (await client.txn([], [queue.put_operation("job", **options)])).results[0]


async def by_transact(client, queue, **options):
    async def add(t):
        return queue.put_in(t, "job", **options)

    return await client.transact(add)


WAYS = [by_put, by_operation, by_transact]
each_way = pytest.mark.parametrize("add", WAYS)
