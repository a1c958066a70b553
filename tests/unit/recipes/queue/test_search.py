"""What taking an item costs and finds, with and without the cluster's help, in virtual time."""

import asyncio
from collections import Counter

import pytest

from tests.unit.client.batches import singles
from tests.unit.recipes.recording import record_calls
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client.cluster_level import RECHECK_SECONDS
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import unpack_requests
from zraft.recipes import AsyncQueue
from zraft.recipes.queue import line, search
from zraft.recipes.queue.claimer import Claimer
from zraft.recipes.queue.scan import FIRST_PAGE_KEYS, Scanner

pytestmark = pytest.mark.slow

at_both_levels = pytest.mark.parametrize("level", [4, 5])
at_level_5 = pytest.mark.parametrize("level", [5])


def record_requests(node):
    kinds = []
    send = node.send_client

    def recording(name, to, frame, is_response):
        kinds.extend(kind for _, kind, _ in singles(unpack_requests(frame)) if kind != RequestKind.CLUSTER)
        return send(name, to, frame, is_response)

    node.send_client = recording
    return kinds


async def add(node, initial, count, kinds=("items",)):
    names = [f"{initial}{number:03}" for number in range(count)]
    await node.client.set_many({f"jobs/{kind}/{name}": name for kind in kinds for name in names})


async def work(queue, count=1):
    for _ in range(count):
        assert await (await queue.take()).done()


@at_level_5
@in_virtual_time
async def test_a_short_job_takes_two_requests(node, level):
    queue = AsyncQueue(node.client, "jobs")
    await add(node, "a", 100, ("items", "claims"))
    await add(node, "b", 101)
    await work(queue)
    requests = record_requests(node)
    await work(queue, 100)
    await asyncio.sleep(0.5)
    assert Counter(requests) == {RequestKind.COMMAND: 200}


@at_level_5
@in_virtual_time
async def test_a_claim_that_is_deleted_before_its_watch_begins_is_lost(node, level):
    queue = AsyncQueue(node.client, "jobs", ttl=3600)
    await add(node, "a", 2)
    await work(queue)
    for _ in range(3):  # these make the client recompute its timer while nothing is guarded
        await node.client.lease(3600)
    item = await queue.take()
    await node.client.delete_prefix("jobs/claims/")
    await asyncio.sleep(0.11)
    assert item.lost


@at_level_5
@pytest.mark.parametrize("idle_seconds", [0, 2])
@in_virtual_time
async def test_the_workers_of_a_client_claim_a_backlog_concurrently(node, level, idle_seconds):
    queue = AsyncQueue(node.client, "jobs")
    taking = asyncio.gather(*(queue.take() for _ in range(40)))
    await asyncio.sleep(idle_seconds)
    await add(node, "a", 50)
    began = node.now
    items = sorted(await taking, key=lambda item: item.token)
    assert node.now - began < 0.01
    assert [item.value for item in items] == [b"a%03d" % number for number in range(40)]


@at_level_5
@in_virtual_time
async def test_one_item_makes_one_idle_worker_of_a_client_claim(node, level, monkeypatch):
    claims = record_calls(monkeypatch, Claimer, "claim_oldest")
    queue = AsyncQueue(node.client, "jobs")
    taking = asyncio.gather(*(queue.take(2) for _ in range(20)))
    await asyncio.sleep(1)
    await queue.put("")
    assert ((await taking).count(None), len(claims)) == (19, 1)


@at_both_levels
@pytest.mark.parametrize("timeout", [0, 0.2, 1])
@in_virtual_time
async def test_an_idle_loop_appends_nothing_to_the_log(node, level, timeout):
    line.PLACE_TTL = 30.0  # no renewal is due; the virtual node has shortened it, and restores it
    queue = AsyncQueue(node.client, "jobs", ttl=3600)
    await add(node, "a", 1)
    await add(node, "z", 40, ("items", "claims"))
    await work(queue)
    indexes = []
    for _ in range(8):
        assert await queue.take(timeout) is None
        indexes.append(node.store.machine.last_applied)
    assert indexes[-1] == indexes[2]


@pytest.mark.parametrize("level", [4])
@in_virtual_time
async def test_a_running_worker_notices_the_upgrade(node, level, monkeypatch):
    oldest = record_calls(monkeypatch, Claimer, "claim_oldest")
    named = record_calls(monkeypatch, Claimer, "claim_named")
    queue = AsyncQueue(node.client, "jobs")
    machine = node.store.machine
    await add(node, "a", 10)
    await work(queue, 5)
    assert (len(oldest), len(named), machine.lease_count) == (1, 5, 1)
    machine.skip(machine.last_applied + 1, 0, 5)
    await asyncio.sleep(RECHECK_SECONDS)
    await work(queue, 5)
    assert (len(oldest), len(named)) == (6, 5)


@at_both_levels
@in_virtual_time
async def test_finding_a_job_does_not_read_the_delayed_items(node, level, monkeypatch):
    pages = record_calls(monkeypatch, Scanner, "read_page")
    await add(node, "a", 3)
    await add(node, "z", 100, ("items", "claims"))
    await work(AsyncQueue(node.client, "jobs"), 3)
    assert {arguments[1:] for arguments in pages} == {()}, "only first pages"


@at_both_levels
@pytest.mark.parametrize("orphans", [1, 100])
@in_virtual_time
async def test_claims_of_deleted_items_hide_nothing_from_a_poll(node, level, orphans):
    queue = AsyncQueue(node.client, "jobs")
    await add(node, "a", orphans, ("claims",))
    await add(node, "b", 2 * FIRST_PAGE_KEYS, ("items", "claims"))
    assert await queue.take(0) is None
    assert node.store.machine.lease_count == 0, "it took a claimed item for an available one"
    await add(node, "c", 1)
    assert (await queue.take(0)).value == b"c000"


@at_both_levels
@in_virtual_time
async def test_the_claim_of_a_deleted_item_hides_nothing_from_a_wait(node, level):
    queue = AsyncQueue(node.client, "jobs")
    await add(node, "a", 1, ("claims",))
    await add(node, "b", 2 * FIRST_PAGE_KEYS, ("items", "claims"))
    assert await queue.take(1) is None
    await add(node, "c", 1)
    assert (await queue.take(1)).value == b"c000"


@at_both_levels
@in_virtual_time
async def test_equal_counts_are_trusted_only_for_a_while(node, level, monkeypatch):
    monkeypatch.setattr(search, "RESCAN_SECONDS", 5)
    queue = AsyncQueue(node.client, "jobs")
    await add(node, "b", 2 * FIRST_PAGE_KEYS, ("items", "claims"))
    assert await queue.take(1) is None
    pages = record_calls(monkeypatch, Scanner, "read_page")
    assert await queue.take(1) is None
    assert {arguments[1:] for arguments in pages} == {()}, "only first pages"
    await node.client.delete("jobs/items/b000")
    await add(node, "c", 1)
    assert (await queue.take(20)).value == b"c000"
