"""When the sampler polls."""

import asyncio
from contextlib import aclosing

import pytest

from tests.patience import takes
from tests.unit.cli.fake_client import report
from zraft.web import sampler


class FakeClient:
    polls = 0

    async def node_status(self, endpoint):
        if endpoint == "silent":
            await asyncio.Event().wait()
        self.polls += 1
        return {"node": endpoint}

    def claim_own_reads(self, counted):
        return 0


@pytest.mark.slow
async def test_pages_share_polls_and_do_not_wait_for_a_silent_node(monkeypatch):
    monkeypatch.setattr(sampler, "INTERVAL_SECONDS", 3600)
    client = FakeClient()
    async with aclosing(sampler.Sampler(client, ["n1", "silent"])) as shared:
        views = await asyncio.gather(*(shared.view() for _ in range(20)))
    assert client.polls == 1
    assert [node["stale"] for node in views[0]["nodes"]] == [False, True]


async def test_polling_stops_without_a_page_and_resumes_with_one(monkeypatch):
    monkeypatch.setattr(sampler, "IDLE_SECONDS", 0)
    monkeypatch.setattr(sampler, "INTERVAL_SECONDS", 0)
    client = FakeClient()
    async with aclosing(sampler.Sampler(client, ["n1"])) as idle:
        for visits in (1, 2):
            await idle.view()
            await asyncio.sleep(0.05)
            assert client.polls == visits


class Balanced(FakeClient):
    """Two nodes with the same pid, as in containers, and a load balancer that leads to node number `chosen`."""

    chosen = 1

    async def node_status(self, endpoint):
        number = self.chosen if endpoint == "balancer" else int(endpoint[-1])
        return report(f"n{number}", number, role="follower" if number > 1 else "leader", endpoint=endpoint, pid=1)


async def test_a_load_balancer_may_switch_to_another_node(monkeypatch):
    monkeypatch.setattr(sampler, "INTERVAL_SECONDS", 3600)
    monkeypatch.setattr("zraft.web.nodes.MIN_INTERVAL_SECONDS", 0)
    client = Balanced()
    async with aclosing(sampler.Sampler(client, ["balancer"])) as shared:
        await shared.view()
        client.chosen = 2
        await shared.refresh()
        view = await shared.view()
        assert [(node["id"], node["role"]) for node in view["nodes"]] == [("n1", "leader"), ("n2", "follower")]
        assert view["verdict"] == "healthy"
        assert shared.nodes[1].interval is None, "the counters of two nodes were compared"


@pytest.mark.slow
async def test_nodes_are_polled_once_a_second():
    client = FakeClient()
    with takes(1):
        async with aclosing(sampler.Sampler(client, ["n1"])) as polling:
            while client.polls < 2:
                await polling.view()
                await asyncio.sleep(0.01)
