"""The view that the sampler builds: one moment, at most one leader, and the verdict of `zraft-cli health`."""

import asyncio
from contextlib import aclosing

import pytest

from zraft.errors import Unavailable
from zraft.web import nodes, sampler

ENDPOINTS = {f"n{number}": f"tcp://127.0.0.1:{number}" for number in (1, 2, 3)}
MEMBERS = [{"id": name, "client": endpoint, "role": "voter"} for name, endpoint in ENDPOINTS.items()]


class FakeCluster:
    """A client whose nodes respond with `statuses`, except that the `frozen` ones never do and the `dead` ones fail."""

    def __init__(self):
        common = {"members": MEMBERS, "cluster_id": "a" * 16, "commit_index": 1, "last_applied": 1, "revision": 0}
        self.statuses = {endpoint: {"node": name, **common} for name, endpoint in ENDPOINTS.items()}
        self.frozen, self.dead, self.polls = set(), set(), 0
        self.silent = set()  # the links that deliver nothing
        self.elect("n1", 1, "n1", "n2", "n3")

    def __getitem__(self, name):
        return self.statuses[ENDPOINTS[name]]

    def elect(self, leader, term, *names):
        for name in names:
            self[name].update(role="leader" if name == leader else "follower", leader=leader, term=term)

    async def node_status(self, endpoint):
        self.polls += 1
        status = self.statuses[endpoint]
        if status["node"] in self.dead:
            raise Unavailable("no response")
        if status["node"] in self.frozen:
            await asyncio.Event().wait()
        frames = {name: 0 if (name, status["node"]) in self.silent else self.polls for name in ENDPOINTS}
        times = {"counts": [self.polls], "sum_ms": self.polls}
        counters = {"peer_frames_from": frames, "round_trips": dict.fromkeys(ENDPOINTS, times), "requests": {}}
        return {**status, **counters, "endpoint": endpoint}

    def claim_own_reads(self, counted):
        return 0


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def console(cluster, monkeypatch, stall_free_clock):
    """A sampler that polls only when the test asks it to. Its tasks end with the test's event loop."""
    monkeypatch.setattr(sampler, "INTERVAL_SECONDS", 3600)
    monkeypatch.setattr(sampler, "ROUND_SECONDS", 0.01)
    monkeypatch.setattr(nodes, "MIN_INTERVAL_SECONDS", 0)
    return sampler.Sampler(cluster, list(ENDPOINTS.values()))


async def next_view(console):
    await console.view()
    await console.refresh()
    return await console.view()


def column(view, field):
    return [node[field] for node in view["nodes"]]


def problems(view):
    return [problem["name"] for problem in view["problems"]]


async def test_a_leader_that_misses_a_round_is_not_current(cluster, console):
    links = (await next_view(console))["links"]
    assert {link["state"] for link in links if "n1" in (link["from"], link["to"])} == {"up"}
    cluster.frozen.add("n1")
    cluster.elect("n2", 2, "n2", "n3")
    view = await next_view(console)
    assert (view["leader"], column(view, "role")) == ("n2", ["former leader", "leader", "follower"])
    assert (column(view, "delayed"), column(view, "stale")) == ([True, False, False], [False] * 3)
    assert [link["rtt_ms"] for link in view["links"] if link["from"] == "n1"] == [None, None]
    assert [link["state"] for link in view["links"] if link["to"] == "n1"] == ["unknown", "unknown"]

    cluster.frozen.clear()
    assert column(await next_view(console), "delayed") == [False] * 3


async def test_an_old_status_does_not_hide_an_election(cluster, console):
    await console.view()
    cluster.frozen.add("n1")
    for name in ("n2", "n3"):
        cluster[name].update(role="pre-candidate", leader=None)
    view = await next_view(console)
    assert (view["leader"], view["verdict"]) == (None, "unavailable")


async def test_an_isolated_leader_is_a_former_leader_once_it_has_a_successor(cluster, console):
    cluster.elect("n3", 2, "n2", "n3")
    view = await console.view()
    assert (view["leader"], column(view, "role")) == ("n3", ["former leader", "follower", "leader"])


async def test_a_round_in_progress_is_not_shown(cluster, console, monkeypatch):
    before = await console.view()
    monkeypatch.setattr(sampler, "ROUND_SECONDS", 3600)
    cluster.frozen.add("n1")
    cluster.elect("n2", 2, "n2", "n3")
    unfinished = asyncio.create_task(console.refresh())
    while console.nodes[2].status["term"] < 2:
        await asyncio.sleep(0)
    assert (await console.view())["nodes"] == before["nodes"]
    unfinished.cancel()


async def test_nodes_that_are_equally_slow_are_not_delayed(cluster, console, monkeypatch):
    await console.view()
    with monkeypatch.context() as patch:
        patch.setattr(sampler, "ROUND_SECONDS", -1)  # so every response is late
        await console.refresh(wait_for_slow=True)
    cluster.frozen.update(ENDPOINTS)
    view = await next_view(console)
    assert (view["leader"], column(view, "delayed")) == ("n1", [False] * 3)


async def test_nodes_that_fall_silent_together_are_not_healthy(cluster, console):
    await console.view()
    cluster.frozen.update(ENDPOINTS)
    view = await next_view(console)
    assert (view["verdict"], column(view, "delayed")) == ("unavailable", [True] * 3)


async def test_the_network_is_blamed_only_for_a_node_that_responds(cluster, console):
    await console.view()
    cluster["n1"].update(members=[member | {"active": member["id"] != "n3"} for member in MEMBERS])
    assert problems(await next_view(console)) == ["cut_off"]
    cluster.frozen.add("n3")
    assert problems(await next_view(console)) == []
    cluster.dead.add("n3")
    assert problems(await next_view(console)) == ["unreachable"]


async def test_the_throughput_of_a_silent_node_is_not_repeated(cluster, console, monkeypatch):
    async def history_after_rounds(rounds):
        polls = cluster.polls + 3 * rounds
        while cluster.polls < polls:
            await asyncio.sleep(0)
        return (await console.view())["history"]

    monkeypatch.setattr(sampler, "INTERVAL_SECONDS", 0)
    await console.view()
    assert await history_after_rounds(3)
    cluster.frozen.add("n1")
    assert await history_after_rounds(2) == await history_after_rounds(2)


async def test_the_verdict_and_the_usage(cluster, console):
    assert (await console.view())["verdict"] == "healthy"
    cluster["n1"].update(store_bytes=90, quota_bytes=100)
    cluster["n2"].update(log_damage_found=1)
    view = await next_view(console)
    assert (view["verdict"], problems(view)) == ("degraded", ["quota_nearly_full"])
    assert view["headline"] == view["problems"][0]["message"]
    assert (view["store_bytes"], view["quota_bytes"]) == (90, 100)
    assert [notice.split()[0] for notice in view["notices"]] == ["n2"]

    cluster["n2"].update(disk_full=True)
    cluster.dead.add("n3")
    view = await next_view(console)
    assert view["verdict"] == "unavailable" and "disk space" in view["headline"]


async def test_a_link_between_followers_counts_while_it_is_silent_for_long(cluster, console, monkeypatch):
    async def warns_after(rounds):
        views = [await next_view(console) for _ in range(rounds)]
        return "One more failure" in views[-1]["headline"]

    assert not await warns_after(3)
    cluster.silent.add(("n2", "n3"))
    assert not await warns_after(3), "a frame may be in flight"
    monkeypatch.setattr(sampler, "SILENT_LINK_MS", 0)
    assert await warns_after(1)
    cluster.silent.clear()
    assert not await warns_after(1)


@pytest.mark.parametrize(("cluster_id", "expected"), [("a" * 16, []), ("b" * 16, ["several_clusters"])])
async def test_an_extra_endpoint_is_a_problem_only_if_it_belongs_to_another_cluster(cluster, cluster_id, expected):
    cluster["n3"].update(client_surplus=1)
    cluster.statuses["extra"] = cluster["n3"] | {"cluster_id": cluster_id, "client_surplus": not expected}
    async with aclosing(sampler.Sampler(cluster, list(cluster.statuses))) as console:
        assert problems(await console.view()) == [*expected, "open_files"]
