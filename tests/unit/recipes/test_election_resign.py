"""`resign` ends the campaigns that are waiting."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.errors import Closed
from zraft.recipes import AsyncElection, AsyncLock, Election
from zraft.recipes.locks import acquisition
from zraft.recipes.locks.contenders import read_position

pytestmark = pytest.mark.slow


async def must_not_run():
    raise AssertionError("the function of a resigned candidate was called")


@in_virtual_time
async def test_resign_ends_all_campaigns_at_any_stage(node):
    leader = AsyncElection(node.client, "cron")
    standby = AsyncElection(node.client, "cron", ttl=3600)
    await leader.campaign()
    for delay_ms in range(8):
        runs = [asyncio.create_task(standby.run(must_not_run)) for _ in range(3)]
        await asyncio.sleep(delay_ms / 1000)
        await standby.resign()
        for run in runs:
            with pytest.raises(Closed, match="cron: the campaign was ended by resign"):
                await run
        assert [entry.key for entry in await node.client.range("cron/")] == [leader.key]
    await leader.resign()
    assert await standby.campaign(blocking=False)


@in_virtual_time
async def test_resign_that_races_with_a_victory_leaves_no_leader(node):
    election = AsyncElection(node.client, "cron", ttl=3600)
    outcomes = set()
    for delay_ms in range(8):
        campaign = asyncio.create_task(election.campaign())
        await asyncio.sleep(delay_ms / 1000)
        had_won = campaign.done()
        await election.resign()
        (result,) = await asyncio.gather(campaign, return_exceptions=True)
        assert result is True if had_won else isinstance(result, Closed)
        assert await election.leader() is None
        outcomes.add(had_won)
    assert outcomes == {False, True}


@in_virtual_time
async def test_resign_ends_a_campaign_during_an_outage(node):
    await AsyncElection(node.client, "cron", ttl=3600).campaign()
    standby = AsyncElection(node.client, "cron", ttl=3600)
    for delay_ms in range(5):
        run = asyncio.create_task(standby.run(must_not_run))
        await asyncio.sleep(delay_ms / 1000)
        node.is_down = True
        await asyncio.sleep(0.1)
        await standby.resign()
        with pytest.raises(Closed):
            await run
        node.is_down = False
        await asyncio.sleep(10)
        assert len(await node.client.range("cron/")) == 1


@in_virtual_time
async def test_resign_ends_a_campaign_that_cannot_read_its_position(node, monkeypatch):
    def read_in_outage(*arguments):
        node.is_down = True
        return read_position(*arguments)

    await AsyncElection(node.client, "cron").campaign()
    monkeypatch.setattr(acquisition, "read_position", read_in_outage)
    standby = AsyncElection(node.client, "cron")
    run = asyncio.create_task(standby.run(must_not_run))
    await asyncio.sleep(5)
    await standby.resign()
    with pytest.raises(Closed):
        await run


@in_virtual_time
async def test_a_leader_that_resigns_hands_a_shared_object_over(node):
    election = AsyncElection(node.client, "cron")
    runs = [election.run(lambda: asyncio.sleep(1, "led")) for _ in range(3)]
    assert await asyncio.gather(*runs) == ["led"] * 3
    await election.resign()
    assert await election.leader() is None


@in_virtual_time
async def test_the_end_of_a_deposed_run_does_not_end_the_next_campaign(node):
    election = AsyncElection(node.client, "cron")
    rival = AsyncElection(node.client, "cron")
    deposed = asyncio.create_task(election.run(lambda: asyncio.sleep(2)))
    await asyncio.sleep(1)
    await election.resign()
    await rival.campaign()
    campaign = asyncio.create_task(election.campaign())
    await deposed
    await rival.resign()
    assert await campaign


@in_virtual_time
async def test_release_does_not_end_the_wait_for_a_lock(node):
    waiter = AsyncLock(node.client, "lock")
    async with AsyncLock(node.client, "lock"):
        wait = asyncio.create_task(waiter.acquire())
        await asyncio.sleep(1)
        await waiter.release()
    assert await wait


def test_resign_from_another_thread(client, other):
    leader = Election(other, "cron")
    leader.campaign()
    standby = Election(client, "cron")
    with ThreadPoolExecutor(1) as pool, closing(other.watch("cron/", prefix=True, since=leader.token)) as watch:
        run = pool.submit(standby.run, lambda: "led")
        assert watch.next(30) is not None
        standby.resign()
        leader.resign()
        assert isinstance(run.exception(30), Closed)
    assert standby.leader() is None
