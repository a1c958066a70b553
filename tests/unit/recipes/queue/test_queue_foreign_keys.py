"""A queue leaves alone the keys under its name that no queue has written, such as a shop's `shop/items/42`."""

import pytest

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncQueue, Queue, QueueCounts

pytestmark = pytest.mark.slow

JOB_NAME = b"0000000000000001-0123abcd"
NAMES = [b"42", b"", b"shoes+1", b"items/" + JOB_NAME, JOB_NAME + b".txt", b"x\nERROR \x1b[2J\xff"]


def contents(entries):
    """A claim rewrites the key that it finds, which changes only the version and `mod_revision`."""
    return [(each.key, each.value, each.lease, each.create_revision) for each in entries]


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("ttl", [None, 600])
@in_virtual_time
async def test_take_raises_however_often_it_is_called(node, name, ttl):
    await node.client.set(b"shop/items/" + name, "product", ttl=ttl)
    before = contents(await node.client.range("shop/"))
    queue = AsyncQueue(node.client, "shop", max_attempts=1)
    for _ in range(6):  # more than the crashes after which a job is moved
        with pytest.raises(zraft.InvalidRequest, match="is not a job") as raised:
            await queue.take(0)
        assert repr(b"shop/items/" + name)[1:] in str(raised.value) and str(raised.value).isprintable()
        assert contents(await node.client.range("shop/")) == before


@pytest.mark.parametrize("concurrency", [1, 8])
@in_virtual_time
async def test_work_finishes_its_jobs_and_raises(node, concurrency):
    async def handle(job):
        handled.append(job.value)

    await node.client.set_many({f"shop/items/shoes-{number}": "product" for number in range(5)})
    before = contents(await node.client.range("shop/"))
    queue, handled = AsyncQueue(node.client, "shop"), []
    await queue.put("job")  # it sorts first, so its acknowledgment claims a product
    with pytest.raises(zraft.InvalidRequest, match="is not a job"):
        await queue.work(handle, concurrency=concurrency, until_empty=True)
    assert handled == [b"job"]
    assert contents(await node.client.range("shop/")) == before


@pytest.mark.parametrize("folder", ["shop/items/", "shop/dead/items/"])
def test_a_blocking_queue_and_its_dead_letters_raise_too(client, folder):
    client.set(folder + "42", "product")
    before = contents(client.range("shop/"))
    queue = Queue(client, "shop").dead_letters if "dead" in folder else Queue(client, "shop")
    with pytest.raises(zraft.InvalidRequest, match="is not a job"):
        queue.take(0)
    with pytest.raises(zraft.InvalidRequest, match="is not a job"):
        queue.work(print, until_empty=True)
    assert not queue.cancel("42")
    assert contents(client.range("shop/")) == before


@in_virtual_time
async def test_cancel_removes_only_jobs(node):
    await node.client.set_many({"shop/items/42": "product", "shop/claims/43": "delayed"})
    queue = AsyncQueue(node.client, "shop")
    assert not await queue.cancel("42") and not await queue.cancel("43")
    assert len(await node.client.range("shop/")) == 2


@in_virtual_time
async def test_other_keys_among_the_claims_and_records_do_not_affect_a_job(node):
    await node.client.set_many({"shop/claims/42": "broken", "shop/claims/43": "lost", "shop/.errors/42": "typo"})
    before = contents(await node.client.range("shop/"))
    queue = AsyncQueue(node.client, "shop")
    await queue.put("job")
    assert await queue.counts() == QueueCounts(1, 0, 0, 0)
    await (await queue.take(0)).give_back()
    assert await (await queue.take(0)).done()
    assert contents(await node.client.range("shop/")) == before
