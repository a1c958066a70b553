"""Fills a queue in virtual time, and empties its dead letters."""

from zraft.recipes import AsyncQueue


async def filled(node, values, **options):
    queue = AsyncQueue(node.client, "jobs", **options)
    for value in values:
        await queue.put(value)
    return queue


async def dead_letters(queue):
    found = {}
    while item := await queue.dead_letters.take(0):
        async with item:
            found[item.value.decode()] = item.error
    return found
