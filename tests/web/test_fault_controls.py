"""The fault controls in a browser, against real nodes."""

import pytest
from playwright.sync_api import expect

from tests.web.cluster_page import ClusterPage


@pytest.fixture
def view(page, console):
    return ClusterPage(page, console)


def test_kill_an_actor(view, page):
    row = view.actor("n2", "applier")
    restarts = int(row.locator(".restarts").inner_text())
    view.choose(row.get_by_role("button"), "Kill")
    expect(row.locator(".restarts")).to_have_text(str(restarts + 1))
    expect(page.get_by_label("Events")).to_contain_text("applier")


def test_stall_an_actor_and_heal_all(view, page):
    row = view.actor("n3", "snapshot_writer")
    layout = view.layout()
    view.choose(row.get_by_role("button"), "Stall")
    expect(row).to_contain_text("stalled")
    assert view.layout() == layout
    expect(view.health).to_have_text("Degraded")
    page.get_by_role("button", name="Heal all").click()
    expect(view.health).to_have_text("Healthy")


def test_isolate_the_leader_and_heal_all(cluster, view, page):
    leader = cluster.wait_for_leader()
    view.choose(page.locator(".peer", has_text=leader), "Isolate")
    for peer in set(cluster.nodes) - {leader}:
        view.expect_link(leader, peer, "cut")
    expect(page.locator(".peer", has_text="Leader", has_not_text=leader)).to_have_count(1)
    page.get_by_role("button", name="Heal all").click()
    expect(view.health).to_have_text("Healthy")


def test_slow_a_disk_and_heal_the_node(view, page):
    view.choose(page.get_by_label("Faults of n1"), "Slow disk")
    expect(view.node("n1")).to_contain_text("200 ms")
    view.choose(page.get_by_label("Faults of n1"), "Heal node")
    expect(view.health).to_have_text("Healthy")


def test_cut_and_heal_a_link(view):
    view.choose(view.link("n1", "n3"), "Cut link")
    view.choose(view.link("n1", "n3", "cut"), "Heal link")
    expect(view.health).to_have_text("Healthy")


def test_keyboard_only(view, page):
    def press_on(control, *keys, tab="Tab"):
        for _ in range(40):
            page.keyboard.press(tab)
            if control.evaluate("element => element === document.activeElement"):
                break
        expect(control).to_be_focused()
        for key in keys:
            page.keyboard.press(key)

    press_on(view.link("n1", "n2"), "Space", "Enter")
    expect(view.link("n1", "n2", "cut")).to_be_focused()
    press_on(page.get_by_label("Faults of n1"), "Space", "ArrowDown", "Enter")
    expect(view.node("n1")).to_contain_text("200 ms")
    press_on(page.get_by_role("button", name="Heal all"), "Enter", tab="Shift+Tab")
    expect(view.health).to_have_text("Healthy")


def test_failed_request_is_reported(view, page):
    page.get_by_label("Faults of n1").click()
    page.route("**/api/**", lambda route: route.abort())
    page.get_by_role("menuitem", name="Isolate").click()
    expect(page.locator("#toasts")).to_have_text("The console's server did not respond.")


def test_no_controls_while_the_console_is_offline(view, page):
    page.route("**/api/**", lambda route: route.abort())
    expect(view.health).to_have_text("Console offline")
    expect(view.controls).to_have_count(0)


def test_no_controls_when_read_only(cluster, make_console, page):
    view = ClusterPage(page, make_console(cluster, "--read-only"))
    expect(page.locator("#read-only")).to_be_visible()
    expect(view.controls).to_have_count(0)


def test_no_controls_without_chaos(make_cluster, make_console, page):
    view = ClusterPage(page, make_console(make_cluster(1, chaos=False)))
    expect(page.get_by_text("Fault injection requires chaos: true")).to_be_visible()
    expect(view.controls).to_have_count(0)
