"""The cluster and fault APIs, against real nodes."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.cluster.cluster import ACTORS, eventually
from tests.patience import PATIENT_SECONDS
from tests.web.cluster_page import ClusterPage
from tests.web.console import Console
from zraft import AsyncClient


def view_when(console, condition):
    return eventually("the view matches", lambda: condition(view := console.get("/api/cluster")) and view)


def wait_for_event(console, text):
    return view_when(console, lambda view: any(text in event["text"] for event in view["events"]))


def node_in(view, name):
    return next(node for node in view["nodes"] if node["id"] == name)


def links_in(view, state):
    return {(link["from"], link["to"]) for link in view["links"] if link["state"] == state}


def fault(console, action, **fields):
    return console.post("/api/faults", {"action": action, "confirmed": True, **fields})["message"]


@pytest.mark.essential
def test_a_healthy_cluster_is_measured(cluster, console):
    view = view_when(console, lambda view: (len(links_in(view, "up")), len(links_in(view, "idle"))) == (4, 2))
    leader = node_in(view, view["leader"])
    assert (view["quorum"], view["chaos"], view["role"], leader["role"]) == (True, True, "admin", "leader")
    assert {actor["name"] for actor in leader["actors"]} == set(ACTORS)
    newest = leader["log"]["terms"][-1]
    assert (newest["last"], newest["term"]) == (leader["log"]["last"], view["term"])
    view_when(console, lambda view: all(actor["rate"] for actor in view["nodes"][0]["actors"]))
    with cluster.client(PATIENT_SECONDS) as client:
        client.set("measured", "1")
        client.get("measured")
    view_when(console, lambda view: any(point["writes"] and point["p99_ms"] for point in view["history"]))
    view_when(console, lambda view: any(point["reads"] for point in view["history"]))


def test_concurrent_faults_add_up_and_heal_separately(console):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda peer: fault(console, "cut", node="n1", peer=peer), ["n2", "n3"]))
    fault(console, "slow_disk", node="n1", ms=7)
    expected = {"link to n2 cut", "link to n3 cut", "disk slowed by 7 ms"}
    view_when(console, lambda view: set(node_in(view, "n1")["faults"]) == expected)
    fault(console, "isolate", node="n1")
    fault(console, "heal", node="n1", peer="n2")
    view_when(console, lambda view: links_in(view, "cut") == {("n1", "n3"), ("n3", "n1")})
    fault(console, "heal", node="n1")
    view_when(console, lambda view: not any(node["faults"] for node in view["nodes"]))


@pytest.mark.parametrize("actor", ["applier", "frontend"])
def test_a_killed_actor_appears_in_the_timeline(console, actor):
    assert fault(console, "kill", node="n2", actor=actor) == f"Killed {actor} on n2"
    wait_for_event(console, f"n2: {actor} restarted")


def test_the_throughput_counts_each_write_of_a_batch(make_cluster, make_console, page):
    cluster = make_cluster(1)
    ClusterPage(page, console := make_console(cluster))
    view_when(console, lambda view: view["history"])

    async def write():
        async with AsyncClient(cluster.endpoints, PATIENT_SECONDS, cluster.credentials) as client:
            await asyncio.gather(*(client.set(f"burst/{number}", "") for number in range(5000)))

    with ThreadPoolExecutor() as pool:  # this thread runs the browser's event loop
        pool.submit(asyncio.run, write()).result()
    view = view_when(console, lambda view: sum(point["writes"] for point in view["history"]) > 2500)
    peak = max(view["history"], key=lambda point: point["writes"])
    page.route("**/api/cluster", lambda route: route.fulfill(json=view | {"history": [peak], "time": peak["time"]}))
    expect(page.locator(".chart .note b").first).to_have_text(re.compile(r"^(\d{3}|[\d.]+K)$"))


def test_a_stall_can_be_healed(console):
    fault(console, "stall", node="n3", actor="applier", seconds=600)
    wait_for_event(console, "n3: applier stalled")
    fault(console, "heal")
    wait_for_event(console, "n3: healed (applier stalled)")


def test_faults_from_other_tools_appear_in_the_timeline(cluster, console):
    before = view_when(console, lambda view: view["leader"])
    cluster.isolate(before["leader"])
    view = view_when(console, lambda view: view["leader"] not in (None, before["leader"]))
    view = wait_for_event(console, f"{view['leader']} was elected leader in term")
    events = [event for event in view["events"] if event["id"] > before["events"][-1]["id"]]
    assert any(event["kind"] == "fault" and "cut" in event["text"] for event in events)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"\xff", "must be a JSON object"),
        ({"action": []}, "action: expected one of kill"),
        ({"action": "heal", "nodes": "n1"}, "no field 'nodes'"),
        ({"action": "heal", "peer": "n1"}, "node: expected one of n1, n2, n3"),
        ({"action": "cut", "node": "n1", "peer": "n1"}, "peer: expected one of n2, n3"),
        ({"action": "kill", "node": "n1", "actor": "\ud800"}, "actor: expected"),
        ({"action": "stall", "node": "n1", "actor": "applier", "seconds": "1"}, "seconds: expected"),
        ({"action": "slow_disk", "node": "n1", "ms": float("nan")}, "ms: expected"),
    ],
)
def test_invalid_faults_are_rejected(console, body, text):
    response = console.request("POST", "/api/faults", body)
    assert response.status == 400 and text in response.json["error"]


def test_faults_require_chaos(make_cluster, make_console):
    console = make_console(make_cluster(1, chaos=False))
    assert console.request("POST", "/api/faults", {"action": "isolate", "node": "n1"}).json["code"] == "chaos_disabled"
    assert console.get("/api/cluster")["chaos"] is False


def test_the_view_follows_membership_changes_and_a_lost_quorum(make_cluster):
    cluster = make_cluster(1)
    with Console([cluster.endpoints[0].replace("127.0.0.1", "localhost")]) as console, cluster.client(30) as client:
        assert [node["id"] for node in view_when(console, lambda view: view["leader"])["nodes"]] == ["n1"]
        addresses = cluster.start_joining("n2").config["cluster"]["n2"]
        client.add_member("n2", addresses["peer"], addresses["client"])
        wait_for_event(console, "n2 joined")
        view_when(console, lambda view: len(view["nodes"]) == 2)  # the event can precede the node's first report
        view_when(console, lambda view: node_in(view, "n2")["role"] == "follower" and node_in(view, "n2")["voter"])

        cluster.kill_node("n2")
        view = view_when(console, lambda view: view["quorum"] is False and node_in(view, "n2")["error"])
        dead = node_in(view, "n2")
        assert dead["stale"] and dead["log"]["last"] and {actor["rate"] for actor in dead["actors"]} == {None}
        assert console.request("POST", "/api/faults", {"action": "isolate", "node": "n2"}).status == 503
        assert fault(console, "heal") == "Found no faults on n1. Could not check n2, which did not respond"

        cluster.restart_node("n2")
        wait_for_event(console, "n2: the process restarted")
        cluster.wait_converged()
        client.remove_member("n1")
        assert [node["id"] for node in wait_for_event(console, "n1 was removed")["nodes"]] == ["n2"]


def test_the_consoles_own_reads_are_not_throughput(make_cluster, make_console):
    console = make_console(make_cluster(1))
    view = view_when(console, lambda view: console.get("/api/keys") and len(view["history"]) >= 3)
    assert {(point["reads"], point["writes"]) for point in view["history"]} == {(0, 0)}
