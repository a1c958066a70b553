"""Checkpoints of replicated objects in a full store, and with competing writers."""

import asyncio
from contextlib import ExitStack, contextmanager
from random import Random

import pytest

import zraft
from tests.sampling import sampled
from tests.unit.client.fake_node import FakeNode
from tests.unit.eventually import eventually
from tests.unit.recipes.journal import Journal
from zraft.recipes import AsyncReplicated, Replicated, command
from zraft.recipes.replicated.runtime import checkpoints
from zraft.recipes.replicated.runtime.checkpoints import Checkpointer, ClaimLost
from zraft.recipes.replicated.runtime.reserve import Reserve

pytestmark = pytest.mark.slow

FULL = 1000
"""A quota far below the usage: freed space is gone at once, as if another client had taken it."""


class Inflating(Journal):
    @command
    def inflate(self, size):
        self.items.append(bytes(size))


@pytest.fixture
def client(store, patient_clients):
    with FakeNode(store) as node, zraft.Client([node.endpoint], timeout=20) as client:
        yield client


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(checkpoints, "RETRY_SECONDS", 0.02)


@contextmanager
def stalled_checkpoints():
    async def lose(*_):
        raise ClaimLost

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Checkpointer, "_write", lose)
        yield


def assert_trimmed(client, items):
    eventually(lambda: not client.range("j/live/log/", keys_only=True))
    with Replicated(client, "j", Inflating) as late:
        assert late.call.read() == items


@pytest.mark.thorough
@pytest.mark.parametrize(("size", "count", "replicas"), [(999_000, 3, 1), (100_000, 20, 3), (400, 120, 1)])
def test_a_backlog_is_trimmed_each_time_the_store_is_full(store, client, size, count, replicas):
    rng, items = Random(1), []
    with ExitStack() as stack:
        journals = [stack.enter_context(Replicated(client, "j", Journal)) for _ in range(replicas)]
        for _ in range(3):
            with stalled_checkpoints():
                store.machine.set_quota(0)
                for _ in range(count):
                    items.append(rng.randbytes(size))
                    rng.choice(journals).call.add(items[-1])
                store.machine.set_quota(FULL)
                for journal in journals:
                    with pytest.raises(zraft.QuotaExceeded):
                        journal.call.add("rejected")
            assert_trimmed(client, items)
            eventually(lambda: not client.range("j/reserve/", keys_only=True))


@pytest.mark.thorough
def test_an_interrupted_exchange_loses_neither_space_nor_data(store, client, monkeypatch):
    create = Reserve._create

    async def lose_the_response(*arguments):
        await create(*arguments)
        raise zraft.OutcomeUnknown("no response")

    items = [Random(n).randbytes(700_000) for n in range(6)]
    monkeypatch.setattr(Reserve, "_create", lose_the_response)
    with Replicated(client, "j", Journal) as journal:
        for end in (3, 6):
            with stalled_checkpoints():
                store.machine.set_quota(0)
                for item in items[end - 3 : end]:
                    journal.call.add(item)
                store.machine.set_quota(FULL)
                with pytest.raises(zraft.QuotaExceeded):
                    journal.call.add("rejected")
            assert_trimmed(client, items[:end])


@pytest.mark.parametrize("size", sampled([500_000, 3_000_000], every=2))
@pytest.mark.parametrize("shrinks", [True, False])
def test_a_state_that_cannot_fit_is_reported_and_recovers(store, client, size, shrinks):
    with Replicated(client, "j", Inflating) as journal:
        journal.call.inflate(size)
        store.machine.set_quota(200_000)
        with pytest.raises(zraft.QuotaExceeded):
            journal.call.add(bytes(200_000))
        eventually(lambda: "no room for two copies" in str(journal.error))
        if shrinks:
            journal.call.drop(1)
            journal.checkpoint()
        else:
            store.machine.set_quota(3 * size)
        assert_trimmed(client, [] if shrinks else [bytes(size)])


def test_a_state_that_fits_only_once_replaces_its_log(store, client):
    with Replicated(client, "j", Inflating) as journal:
        journal.call.add(bytes(200_000))
        journal.call.inflate(150_000)
        store.machine.set_quota(FULL)
        journal.checkpoint()
    assert_trimmed(client, [bytes(200_000), bytes(150_000)])


def test_a_state_that_shrinks_releases_its_space(client):
    with Replicated(client, "j", Journal) as journal:
        for _ in range(2):
            journal.call.add(bytes(400_000))
            journal.checkpoint()
        journal.call.drop(2)
        journal.checkpoint()
    assert sum(len(each.value) for each in client.range("j/")) < 150_000


@pytest.mark.thorough
def test_slow_writers_back_off_until_one_finishes(store, monkeypatch):
    publish, attempts = Checkpointer._publish, []

    async def slowly(self, *arguments):
        """Every writer is preempted for as long as its rival's timeout is shorter than this transaction."""
        attempts.append(self)
        attempt = len(attempts)
        for _ in range(30):
            if len(attempts) == attempt:
                await asyncio.sleep(0.01)
        while len(attempts) < 3 and len(attempts) == attempt:  # even on a busy machine, both are preempted once
            await asyncio.sleep(0.01)
        await publish(self, *arguments)

    async def main(endpoint):
        async with (
            zraft.AsyncClient([endpoint], timeout=20) as client,
            AsyncReplicated(client, "j", Journal) as first,
            AsyncReplicated(client, "j", Journal),
        ):
            await first.call.add("a")
            await first.checkpoint()
            assert await client.range("j/live/log/") == []

    monkeypatch.setattr(Checkpointer, "_publish", slowly)
    monkeypatch.setattr(checkpoints, "TAKEOVER_SECONDS", 0.05)
    monkeypatch.setattr(checkpoints, "POLL_SECONDS", 0.005)
    with FakeNode(store) as node:
        asyncio.run(main(node.endpoint))
    assert 3 <= len(attempts) < 20
