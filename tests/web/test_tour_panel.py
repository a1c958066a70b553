"""The guided tour in a browser."""

import re

import pytest
from playwright.sync_api import expect

from zraft.local.cluster import eventually
from zraft.node.faults.inject import isolate

RESULTS = {
    "Write a key": "is applied on n1, n2, n3.*wrote nothing else.*several log entries",
    "Kill an applier": "rebuilt its state",
    "Isolate the leader": "won the election.*pre-votes",
    "Write to a minority": "Not acknowledged",
    "Diverge and heal": "was discarded",
    "Snapshot the leader": "Compaction discarded",
}


def open_tour(page, console):
    page.goto(console.url)
    page.get_by_role("button", name="Tour").press("Enter")
    return page.locator("#tour")


def test_every_step_by_keyboard(page, console, cluster):
    panel = open_tour(page, console)
    for action, result in RESULTS.items():
        expect(panel.get_by_role("button", name=action, disabled=False)).to_be_focused()
        page.keyboard.press("Enter")
        expect(panel.get_by_role("log")).to_contain_text(re.compile(f"Verified.*{result}"))
        assert not any(status["faults"] for status in cluster.statuses().values())
        page.keyboard.press("Tab")
        page.keyboard.press("Enter")
    expect(panel).to_be_hidden()
    expect(page.locator("#tour-toggle")).to_be_focused()


@pytest.mark.long
def test_an_abandoned_step_heals_its_fault(page, make_console, cluster):
    console = make_console(cluster)
    panel = open_tour(page, console)
    panel.get_by_role("button", name="Elect a leader").click()
    panel.get_by_role("button", name="Isolate the leader").click()
    expect(panel).to_contain_text("Isolated")
    page.close()
    eventually("the end of the step", lambda: console.get("/api/tour")["steps"][2]["state"] == "verified")
    assert not any(status["faults"] for status in cluster.statuses().values())


def start_election(page, console):
    """Return the panel, and the node that the step has isolated."""
    panel = open_tour(page, console)
    panel.get_by_role("button", name="Elect a leader").click()
    panel.get_by_role("button", name="Isolate the leader").click()
    return panel, re.match(r"Isolated (\w+)", panel.get_by_text("the leader of term").inner_text())[1]


@pytest.mark.long
def test_a_step_does_not_heal_an_isolation_that_the_user_has_added(page, make_console, cluster):
    console = make_console(cluster)
    _, node = start_election(page, console)
    console.post("/api/faults", {"action": "isolate", "node": node, "confirmed": True})
    page.close()
    console.process.terminate()  # which returns once the step has healed its partition
    console.process.wait(60)
    assert cluster.statuses()[node]["faults"] == {"links": isolate()}


@pytest.mark.long
def test_the_advice_of_a_step_names_this_cluster(page, make_console, make_cluster):
    cluster = make_cluster(3)
    panel, node = start_election(page, make_console(cluster))
    cluster.kill_node(node)
    expect(panel.get_by_role("log")).to_contain_text("may still be cut", timeout=120_000)
    expect(panel.get_by_role("log")).to_contain_text(f"zraft-chaos --endpoint {cluster.endpoints[0]}")


@pytest.mark.long
def test_a_phone_shows_the_logs_above_the_panel(make_page, make_console, cluster):
    page = make_page(viewport={"width": 390, "height": 800})
    panel = open_tour(page, make_console(cluster))
    panel.get_by_role("button", name="Write a key").click()
    expect(panel).to_contain_text("Verified")
    assert 0 < page.locator("#cluster .logs").bounding_box()["y"] < panel.bounding_box()["y"] / 2


def test_a_read_only_console_says_why(page, make_console, cluster):
    panel = open_tour(page, make_console(cluster, "--read-only"))
    expect(panel).to_contain_text("--read-only")
    expect(panel.get_by_role("button", name="Write a key")).to_be_disabled()
