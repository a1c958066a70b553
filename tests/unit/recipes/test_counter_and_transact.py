"""Optimistic updates under contention, and their arguments."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import zraft
from tests.unit.client.batches import count_commands
from tests.wording import facts
from zraft import recipes
from zraft.client.contention import Turn, Turns
from zraft.client.waiting import TASKS
from zraft.recipes import AsyncCounter, Counter


@pytest.mark.parametrize("amount", [2.0, 1.5, "1", None])
def test_a_counter_only_adds_integers(node, client, amount):
    with pytest.raises(zraft.InvalidRequest, match=facts("amount ... integer")):
        Counter(client, "n").add(amount)
    assert node.items == []


def test_a_counter_recovers_when_its_key_is_repaired(client):
    counter = Counter(client, "n")
    client.set("n", "1.5")
    with pytest.raises(zraft.InvalidRequest):
        counter.add()
    client.set("n", "07")
    assert counter.add() == 8
    client.delete("n")
    assert counter.add(-1) == -1


@pytest.mark.parametrize("name", ["Counter", "Mirror", "Queue"])
def test_the_wrong_kind_of_client_is_rejected(node, client, name):
    with pytest.raises(TypeError, match=f"use Async{name}"):
        getattr(recipes, name)(zraft.AsyncClient([node.endpoint]), "a")
    with pytest.raises(TypeError, match=f"use {name}"):
        getattr(recipes, f"Async{name}")(client, "a")


async def test_the_wrong_kind_of_function_is_rejected(node, client):
    async def write(t):
        t.set("a", "")

    with pytest.raises(TypeError, match="requires an AsyncClient"):
        client.transact(write)
    async with zraft.AsyncClient([node.endpoint]) as async_client:
        with pytest.raises(TypeError, match="requires an async function"):
            await async_client.transact(lambda t: t.set("a", ""))


def test_transact_sets_keys_with_a_ttl(client):
    client.transact(lambda t: t.set("a", "", ttl=timedelta(minutes=1)))
    assert client.show_lease(client.get_entry("a").lease).ttl == 60


def test_transact_passes_on_stop_iteration(client):
    with pytest.raises(StopIteration):
        client.transact(lambda t: next(iter(t.range("empty/"))))


@pytest.mark.slow
async def test_concurrent_adds_take_turns(node):
    async with zraft.AsyncClient([node.endpoint], timeout=60) as client:
        totals = await asyncio.gather(*(AsyncCounter(client, "n").add() for _ in range(100)))
    assert sorted(totals) == list(range(1, 101))
    assert count_commands(node.items) < 1500


@pytest.mark.slow
async def test_transactions_take_turns_on_the_key_that_conflicts(node):
    async def buy(t: zraft.AsyncTransaction, buyer):
        for key in (f"buyers/{buyer}", "sold"):
            t.set(key, str(int(await t.get(key) or 0) + 1))

    async with zraft.AsyncClient([node.endpoint], timeout=timedelta(minutes=1)) as client:
        await asyncio.gather(*(client.transact(lambda t, buyer=buyer: buy(t, buyer)) for buyer in range(100)))
        assert await client.get("sold") == b"100"
    assert count_commands(node.items) < 1500


@pytest.mark.slow
def test_threads_take_turns(node, client):
    def increment(t: zraft.Transaction):
        t.set("n", str(int(t.get("n") or 0) + 1))

    def add(_):
        client.transact(increment, timeout=timedelta(minutes=1))

    with ThreadPoolExecutor(40) as pool:
        list(pool.map(add, range(200)))
    assert client.get("n") == b"200"
    assert count_commands(node.items) < 1000 and not client._turns.lines


async def test_a_turn_that_is_never_given_up_does_not_block_others():
    turns = Turns(TASKS)
    assert await Turn(turns).wait("key")
    with Turn(turns, stall_seconds=0.01) as turn:
        assert not await turn.wait("key")
        assert await turn.wait("key")
    assert not turns.lines
