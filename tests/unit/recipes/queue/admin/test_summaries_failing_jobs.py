"""Which jobs count as failing, by the records that real deliveries write. The leader and the fallback must agree."""

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncQueue
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.requeue import requeue
from zraft.recipes.queue.admin.summaries import summarize_all


async def failing(node):
    return (await summarize_all(awaited(node.client), b""))[b"q"].failing


async def expire_claims(node):
    for claim in await node.client.range("q/claims/"):
        await node.client.revoke_lease(claim.lease)


@in_virtual_time
async def test_a_job_is_failing_until_it_is_done_except_during_its_first_retry(node):
    queue = AsyncQueue(node.client, "q")
    await queue.put("job")
    await queue.put("later", delay=3600)
    assert await failing(node) == 0
    await (await queue.take()).give_back(delay=60)
    assert await failing(node) == 1
    await expire_claims(node)
    assert await failing(node) == 1
    await node.client.delete((await node.client.range("q/items/"))[-1].key)
    retry = await queue.take()
    assert await failing(node) == 0
    await retry.give_back(delay=0)
    async with await queue.take():
        assert await failing(node) == 1
    await queue.put("next")
    assert await failing(node) == 0


@in_virtual_time
async def test_a_job_is_failing_after_its_second_crash(node):
    await AsyncQueue(node.client, "q").put("job")
    counts = []
    for _ in range(3):
        item = await AsyncQueue(node.client, "q").take()
        counts.append(await failing(node))
        await expire_claims(node)
    assert (counts, item.attempts) == ([0, 0, 1], 3)


@in_virtual_time
async def test_a_dead_or_requeued_job_is_not_failing_until_it_fails_again(node):
    queue = AsyncQueue(node.client, "q", max_attempts=2, retry_delay=600)
    await queue.put("job")
    for _ in range(2):
        await (await queue.take()).give_back(delay=0)
    assert ((await queue.counts()).dead, await failing(node)) == (1, 0)
    await requeue(awaited(node.client), b"q", None)
    assert (len(await node.client.range("q/.errors/")), await failing(node)) == (1, 0)
    await (await queue.take()).give_back()
    assert await failing(node) == 1


@in_virtual_time
async def test_records_without_a_job_and_foreign_keys_do_not_count(node):
    queue = AsyncQueue(node.client, "q", retry_delay=600)
    for _ in range(70):
        await queue.put("job")
        await (await queue.take()).give_back()
    for item in (await node.client.range("q/items/"))[:9]:
        await node.client.delete(item.key)  # which leaves its record
    await node.client.set_many({f"q/.errors/!{number}": "not a record" for number in range(130)})
    assert await failing(node) == 61
