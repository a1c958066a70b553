"""A failed call leaves no reference cycle, which would keep its caller's variables until a garbage collection."""

import asyncio
import gc
import inspect
import itertools
import time
import weakref

import pytest

import zraft
from tests.patience import PATIENT_SECONDS, impatient
from tests.sampling import sampled
from tests.unit.client.fake_node import FakeNode
from zraft import recipes, txn
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus


@pytest.fixture(params=[zraft.Client, zraft.AsyncClient])
def kind(request):
    was_enabled = gc.isenabled()
    gc.disable()
    yield request.param
    if was_enabled:
        gc.enable()


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Program:
    """Uses either kind of client. Like a service, it keeps its recipes after a failure."""

    names = map(str, itertools.count())

    def __init__(self, client):
        self.client = client.namespace(f"{next(self.names)}/")
        self.is_async = isinstance(client, zraft.AsyncClient)
        self.kept = []

    def recipe(self, name, *arguments, **options):
        self.kept.append(getattr(recipes, "Async" * self.is_async + name)(self.client, "r", *arguments, **options))
        return self.kept[-1]

    async def within(self, manager, body):
        if self.is_async:
            async with manager:
                await done(body())
        else:
            with manager:
                await done(body())

    async def scan(self):
        self.kept.append(entries := self.client.scan(""))
        await anext(entries, None) if self.is_async else next(entries, None)

    async def watch(self):
        await done(self.client.set("k", "v"))
        self.kept.append(watch := await done(self.client.watch("k", since=1)))
        await self.within(watch, lambda: watch.next(PATIENT_SECONDS))

    async def lease(self):
        self.kept.append(lease := await done(self.client.lease(60)))
        await done(lease.revoke())

    def transact(self, last=lambda t: t.set("k", "v", ttl=60)):
        async def function(t):
            return await t.get("k"), last(t)

        return self.client.transact(function if self.is_async else lambda t: (t.get("k"), last(t)))

    async def hold(self, *recipe):
        lock = self.recipe(*recipe)
        await done(lock.acquire(timeout=0))
        await done(self.client.set("k", "v", fence=lock))
        await done(lock.release())

    async def write_after_loss(self):
        await done((lock := self.recipe("Lock")).acquire())
        await done(self.client.delete(lock.key))
        await done(self.client.set("k", "v", ttl=60, fence=lock))

    async def wait_for_held_lock(self):
        await done(self.recipe("Semaphore", 1).acquire())
        await self.within(self.recipe("Semaphore", 1, timeout=0.01), list)

    async def job(self, body=list):
        queue = self.recipe("Queue")
        await done(queue.put("v"))
        await self.within(await done(queue.take(0)), body)

    async def on_text(self, method):
        await done(self.client.set("k", "text"))
        await done(method("k"))


REQUESTS = {
    "get": lambda p: p.client.get("k"),
    "get_many": lambda p: p.client.get_many(map(str, range(200))),
    "range": lambda p: p.client.range(""),
    "set": lambda p: p.client.set("k", "v"),
    "set with ttl": lambda p: p.client.set("k", "v", ttl=60),
    "set_many": lambda p: p.client.set_many({str(n): "v" for n in range(200)}),
    "set_many with ttl": lambda p: p.client.set_many({str(n): "v" for n in range(200)}, ttl=60),
    "cas with ttl": lambda p: p.client.cas("k", None, "v", ttl=60),
    "delete_prefix": lambda p: p.client.delete_prefix("k"),
    "txn": lambda p: p.client.txn([], [txn.put("a", "v", ttl=60), txn.put("b", "v", ttl=70)]),
    "scan": Program.scan,
    "watch": Program.watch,
    "lease": Program.lease,
    "transact": Program.transact,
    "lock": lambda p: p.hold("Lock"),
    "semaphore": lambda p: p.hold("Semaphore", 2),
    "block": lambda p: p.within(p.recipe("Lock", timeout=0), list),
    "election": lambda p: p.recipe("Election").campaign("me", timeout=0),
    "counter": lambda p: p.recipe("Counter").add(1),
    "take": lambda p: p.recipe("Queue").take(0.01),
    "job": Program.job,
}
USUAL = ["get", "set with ttl", "lock", "job"]

MISTAKES = {
    "a long key": (zraft.InvalidRequest, lambda p: p.client.set("k" * 100_000, "v", ttl=60)),
    "no lease": (zraft.LeaseNotFound, lambda p: p.client.txn([], [txn.put("a", "", ttl=9), txn.put("b", "", lease=7)])),
    "a future revision": (zraft.FutureRevision, lambda p: p.client.range("", revision=10**6)),
    "no JSON": (zraft.DecodeError, lambda p: p.on_text(p.client.get_json)),
    "no number": (zraft.InvalidRequest, lambda p: p.on_text(p.client.increment)),
    "a lost lock": (zraft.LockLost, Program.write_after_loss),
    "a held lock": (zraft.LockTimeout, Program.wait_for_held_lock),
    "in a block": (ZeroDivisionError, lambda p: p.within(p.recipe("Lock"), lambda: 1 / 0)),
    "in a job": (ZeroDivisionError, lambda p: p.job(lambda: 1 / 0)),
    "in transact": (ZeroDivisionError, lambda p: p.transact(lambda t: 1 / 0)),
    "StopIteration in transact": ((StopIteration, RuntimeError), lambda p: p.transact(lambda t: next(iter(())))),
}


async def fails_cleanly(client, call, expected=zraft.ZraftError):
    """Return whether the call has failed, after checking that its caller's variables are freed."""
    program = Program(client)

    async def caller(data):
        try:
            await done(call(program))
        except expected:
            return True
        return False

    reference = weakref.ref(data := set())
    has_failed = await caller(data)
    del data
    deadline = time.monotonic() + PATIENT_SECONDS
    while reference() is not None:  # the client's thread, or this iteration of the loop, may still have the response
        assert time.monotonic() < deadline, "the caller's variables are still in memory"
        await asyncio.sleep(0.001)
    return has_failed


def run(kind, node, test):
    async def main():
        client = kind(node.endpoint)
        try:
            return await test(client)
        finally:
            node.intercept = lambda item: None
            await done(client.close())

    return asyncio.run(main())


def reject_after(node, count):
    """Return a list that collects the rejected requests."""
    numbers, rejected = itertools.count(), []

    def intercept(item):
        if item[1] not in (RequestKind.PING, RequestKind.STATUS) and next(numbers) >= count:
            rejected.append(item)
            return ResponseStatus.INVALID, b"rejected"
        return None

    node.intercept = intercept
    return rejected


@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(REQUESTS, USUAL))
def test_a_call_is_rejected_at_each_of_its_requests(kind, node, name):
    failures = 0
    for count in range(10):
        rejected = reject_after(node, count)
        failures += run(kind, node, lambda client: fails_cleanly(client, REQUESTS[name]))
        if not rejected:
            break
    assert failures


@pytest.mark.parametrize("name", sampled(REQUESTS, USUAL))
def test_the_client_is_closed(kind, node, name):
    async def test(client):
        await done(client.close())
        return await fails_cleanly(client, REQUESTS[name], zraft.Closed)

    assert run(kind, node, test)


@pytest.mark.parametrize("name", sampled(REQUESTS, USUAL))
def test_a_call_times_out(kind, node, name):
    async def test(client):
        await done(client.set("session", ""))
        node.intercept = lambda item: FakeNode.DROP
        with impatient(client, 0.01):
            return await fails_cleanly(client, REQUESTS[name], (zraft.Unavailable, zraft.OutcomeUnknown))

    assert run(kind, node, test)


@pytest.mark.parametrize("name", MISTAKES)
def test_the_program_causes_the_failure(kind, node, name):
    expected, call = MISTAKES[name]
    assert run(kind, node, lambda client: fails_cleanly(client, call, expected))
