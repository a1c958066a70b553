"""The fault controls in a browser, against real nodes."""

import re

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


def test_stall_an_actor_and_heal_all(cluster, view, page):
    row = view.actor(cluster.followers()[0].name, "snapshot_writer")  # a stall of the leader needs a confirmation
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


def test_a_cut_between_followers_asks_nothing_but_puts_the_leader_at_risk(cluster, view, page):
    leader, followers = cluster.wait_for_leader(), [node.name for node in cluster.followers()]
    expect(view.headline).to_have_text("Quorum is 2 of 3 voters. Tolerates 1 failure.")
    view.choose(view.link(*followers), "Cut link")
    expect(view.headline).to_contain_text(f"One more failure stops the cluster: without {leader}")
    view.choose(page.get_by_label(f"Faults of {leader}"), "Isolate")
    expect(page.get_by_role("dialog")).to_contain_text("unable to elect a leader")


def hold_faults(page):
    """Return the list in which the requests for faults wait, as they do behind a node that is slow to respond."""
    held = []
    page.route("**/api/faults", lambda route: held.append(route))
    return held


def test_the_second_of_two_quick_faults_is_judged_with_the_first(cluster, view, page):
    held = hold_faults(page)
    for node in cluster.followers():
        with page.expect_request("**/api/faults"):
            view.choose(page.get_by_label(f"Faults of {node.name}"), "Isolate")
    page.unroute_all()  # which releases both
    question = page.get_by_role("dialog", name="Isolate")
    expect(question).to_contain_text("only 1 would be ready")
    assert len(held) == 2 and sum(bool(status["faults"]) for status in cluster.statuses().values()) == 1
    question.get_by_role("button", name="Isolate").click()
    expect(view.health).to_have_text("Unavailable")


@pytest.mark.long
def test_five_nodes_keep_their_quorum_through_a_stall_and_two_quick_isolations(make_cluster, make_console, page):
    cluster = make_cluster(5)
    view = ClusterPage(page, make_console(cluster))
    stalled, *others = (node.name for node in cluster.followers()[:3])
    cluster.expected_complaints.append("is stalled")
    cluster.stall_actor(stalled, "consensus", 60)
    for name in others:
        view.choose(page.get_by_label(f"Faults of {name}"), "Isolate")
    expect(page.get_by_role("dialog", name=f"Isolate {others[1]}?")).to_contain_text("only 2 would be ready")
    with cluster.client(15) as client:
        client.set("still", "writable")
    cluster.heal()


def test_each_fault_is_shown_as_pending_until_it_has_an_outcome(view, page):
    held, notices = hold_faults(page), page.locator("#toasts p")
    for name in ("n1", "n2"):
        view.choose(page.get_by_label(f"Faults of {name}"), "Slow disk")
    expect(notices).to_have_text([f"In progress: Slow the disk of {name}…" for name in ("n1", "n2")])
    held[0].continue_()
    expect(notices).to_have_text(["In progress: Slow the disk of n2…", "Slowed the disk of n1 by 200 ms"])
    held[1].continue_()
    expect(notices).to_have_text(["Slowed the disk of n2 by 200 ms"])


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
    expect(page.locator("#toasts")).to_have_text(
        re.compile("^Outcome unknown.* The console's server did not respond.$")
    )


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
