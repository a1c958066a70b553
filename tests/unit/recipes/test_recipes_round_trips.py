"""The requests and log entries of each recipe's uncontended cycle. Unlike a benchmark, counts are exact."""

import asyncio

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import recipes
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import unpack_requests
from zraft.txn import put

# These accompany other requests, and are not round trips of their own.
BOOKKEEPING = (RequestKind.CLUSTER, RequestKind.ENDPOINTS, RequestKind.TERM)


def holding(lock):
    return [lock.acquire, lock.release]


def leading(election):
    return [lambda: election.campaign("me"), election.resign]


def joining(party):
    return [party.join, party.leave]


def working(queue):
    async def work():
        item = await queue.take()
        await item.done()

    return [lambda: queue.put("job"), work]


async def set_with_ttl(transaction):
    transaction.set("a", "", ttl=60)


# The calls of a cycle, and its requests and log entries.
CYCLES = {
    "set": (lambda client: [lambda: client.set("a", "", ttl=60)], (1, 1)),
    "set_many": (lambda client: [lambda: client.set_many({"a": "", "b": ""}, ttl=60)], (1, 1)),
    "failed cas": (lambda client: [lambda: client.cas("a", "other", "", ttl=60)], (1, 1)),
    "txn": (lambda client: [lambda: client.txn([], [put("a", "", ttl=60)])], (1, 1)),
    "transact": (lambda client: [lambda: client.transact(set_with_ttl)], (1, 1)),
    "counter": (lambda client: [recipes.AsyncCounter(client, "a").add], (1, 1)),
    "lock": (lambda client: holding(recipes.AsyncLock(client, "a")), (2, 2)),
    "semaphore": (lambda client: holding(recipes.AsyncSemaphore(client, "a", 2)), (2, 2)),
    "reader": (lambda client: holding(recipes.AsyncReadWriteLock(client, "a").reader()), (2, 2)),
    "election": (lambda client: leading(recipes.AsyncElection(client, "a")), (2, 2)),
    "party": (lambda client: joining(recipes.AsyncParty(client, "a")), (2, 2)),
    "delayed job": (lambda client: [lambda: recipes.AsyncQueue(client, "a").put("job", delay=60)], (1, 1)),
    "job": (lambda client: working(recipes.AsyncQueue(client, "a")), (3, 3)),
}


@pytest.mark.parametrize("name", CYCLES)
@in_virtual_time
async def test_a_cycle_stays_within_its_requests_and_log_entries(node, name):
    machine = node.store.machine
    build, expected = CYCLES[name]
    calls = build(node.client)
    serve = node._serve
    kinds = []

    def record(frame):
        kinds.extend(RequestKind(kind) for _, kind, _ in unpack_requests(frame) if kind not in BOOKKEEPING)
        serve(frame)

    async def cycle():
        for call in calls:
            await call()
        await asyncio.sleep(0.3)  # background requests count too

    await cycle()  # opens the session
    node._serve = record
    before = machine.last_applied
    await cycle()
    assert (len(kinds), machine.last_applied - before) == expected, kinds
