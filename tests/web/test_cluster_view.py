"""The cluster view in a browser: health, stale data, layout, and updates that do not disturb the user."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.cluster.spreading import force_spreading
from tests.patience import PATIENT_SECONDS
from tests.web.cluster_page import ClusterPage
from tests.web.console import Console
from zraft.diagnosis import ClusterView, diagnose
from zraft.local.cluster import eventually


def test_shows_the_leader_links_and_logs(cluster, console, page):
    view = ClusterPage(page, console)
    with cluster.client() as client:
        client.set("shown", "1")
    leader = cluster.wait_for_leader()
    followers = sorted(set(cluster.nodes) - {leader})
    expect(view.node(leader).locator(".badge")).to_have_text("Leader")
    view.expect_link(leader, followers[0], "up")
    view.expect_link(*followers, "idle")
    for name, status in cluster.wait_converged().items():
        log = page.get_by_label(f"Log of {name}")
        expect(log.locator(".commit b")).to_have_text(f"{status['commit_index']:,}")
        expect(log.locator(".committed text").last).to_have_text(str(status["term"]))
    assert console.token not in page.url


def test_a_follower_shows_the_reads_and_watches_that_it_serves(cluster, console, page):
    ClusterPage(page, console)
    lines = page.locator(".node:not([data-leader]) .served")
    expect(lines).to_have_text(["0 reads/s · 0 watches"] * 2)
    with cluster.client() as client, client.watch("served"):
        force_spreading(client)

        def is_shown():
            client.set("served", "1")  # the watch moves with its next request
            client.get("served")
            return any(re.fullmatch(r"[1-9][\d.]* reads/s · 1 watch", text) for text in lines.all_inner_texts())

        eventually("a follower shows a read rate and a watch", is_shown, PATIENT_SECONDS)


def test_lost_quorum_names_the_nodes_to_start_marks_them_stale_and_recovers(make_cluster, make_console, page):
    cluster = make_cluster(3)
    view = ClusterPage(page, make_console(cluster))
    layout = view.layout()
    cluster.kill_node("n1")
    expect(view.health).to_have_text("Degraded")
    cluster.kill_node("n2")
    expect(view.health).to_have_text("Unavailable")
    for name in ("n1", "n2"):
        expect(view.node(name)).to_contain_text(re.compile(r"Stale.*Last response \d+ s ago"))
        expect(page.get_by_label(f"Log of {name}")).to_contain_text("Stale")
    expect(view.node("n3")).to_contain_text("no leader")
    assert view.layout() == layout
    expect(view.headline).to_have_text("There is no leader, and n1, n2 are not responding. Start them.")
    page.get_by_role("button", name=re.compile(r"\d problems")).click()
    expect(page.get_by_label("Problems").locator("li")).to_contain_text(["start it", "start it", "recover"])

    cluster.restart_node("n1")
    cluster.restart_node("n2")
    expect(view.health).to_have_text("Healthy")
    expect(page.locator("[data-stale]")).to_have_count(0)


def test_reconnects_after_a_network_failure(console, page):
    view = ClusterPage(page, console)
    page.context.set_offline(True)
    expect(view.health).to_have_text("Console offline")
    page.context.set_offline(False)
    expect(view.health).to_have_text("Healthy")


def test_restarted_server_requires_its_new_token(cluster, make_console, page):
    with Console(cluster.endpoints, f"--credentials={cluster.credentials or ''}") as first:
        view = ClusterPage(page, first)
    expect(view.health).to_have_text("Console offline")
    expect(page.locator(".node .badge")).to_have_text(["Stale"] * 3)
    view.expect_link("n1", "n2", "unknown")

    second = make_console(cluster, "--listen", first.origin, "--read-only")
    expect(page.get_by_text("The token is invalid or has expired.")).to_be_visible()
    page.get_by_label("Address or token").fill(second.url)
    page.keyboard.press("Enter")
    expect(view.health).to_have_text("Healthy")
    expect(view.controls).to_have_count(0)


def test_updates_keep_the_selection_a_click_and_the_menu(cluster, console, page):
    view = ClusterPage(page, console)

    def cause_update():
        with cluster.client() as client:
            revision = client.set("update", "1")
        expect(page.locator(".summary dd").last).to_have_text(f"{revision:,}")

    page.locator(".log .last b").first.select_text()
    selected = page.evaluate("getSelection().toString()")
    cause_update()
    cause_update()
    assert selected and page.evaluate("getSelection().toString()") == selected

    view.actor("n1", "applier").get_by_role("button").hover()
    page.mouse.down()
    cause_update()
    page.mouse.up()
    cause_update()
    expect(page.get_by_role("menuitem", name="Kill")).to_be_focused()
    page.keyboard.press("Escape")
    cause_update()
    expect(view.actor("n1", "applier").get_by_role("button")).to_be_focused()


@pytest.mark.long
def test_five_nodes_fit_a_desktop_with_the_tour_and_a_phone(make_cluster, make_console, make_page):
    page = make_page(viewport={"width": 1440, "height": 900})
    ClusterPage(page, make_console(make_cluster(5)))
    page.locator("#tour-toggle").click()
    expect(page.locator("#tour h2").first).to_be_visible()
    assert page.evaluate("document.documentElement.scrollHeight") == 900
    for width in (1440, 1024, 800, 390, 320):
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") == width


def test_chosen_theme_survives_a_reload(console, page):
    ClusterPage(page, console)
    page.get_by_label("Dark theme").click()
    page.reload()
    expect(page.locator("html")).to_have_css("color-scheme", "dark")


def show_sample(page, console, change):
    """Open the console, and then keep showing one real sample, as modified by `change`."""
    ClusterPage(page, console)
    sample = change(console.get("/api/cluster"))
    page.route("**/api/cluster", lambda route: route.fulfill(json=sample))


@pytest.mark.sample(1)
@pytest.mark.parametrize("width", [360, 1280])
def test_the_long_numbers_of_a_restored_cluster_fit(console, make_page, width):
    page = make_page(viewport={"width": width, "height": 800})

    def restored(sample):
        for node in sample["nodes"]:
            node["log"] |= dict.fromkeys(("last", "commit", "applied"), 1_000_000_036)
            node["log"] |= dict.fromkeys(("snapshot", "compacted"), 1_000_000_004)
            node["log"]["terms"] = [{"first": 1_000_000_005, "last": 1_000_000_036, "term": 898_404_617}]
        return {**sample, "term": 898_404_617, "revision": 1_798_580_342_906}

    show_sample(page, console, restored)
    expect(page.locator(".log .committed text").last).to_have_text("17")
    for name, shown, whole in (("Term", "…617", "898,404,617"), ("Revision", "…342,906", "1,798,580,342,906")):
        figure = page.locator(f'.summary [data-key="{name}"] dd')
        expect(figure).to_have_text(shown)
        expect(figure).to_have_attribute("title", whole)
    labels = page.locator(".summary dd, .log-axis, .positions, .positions > span")
    overflowing = "all => all.filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.textContent)"
    assert labels.evaluate_all(overflowing) == []


def test_a_full_store_shows_its_usage_and_what_health_reports(make_cluster, make_console, page):
    cluster = make_cluster(1, quota_bytes=2 << 20)
    view = ClusterPage(page, make_console(cluster))
    with cluster.client(15) as client:
        client.set("a", bytes(900_000))
        client.set("b", bytes(900_000))
        (problem,) = diagnose(ClusterView(client.status()))
    expect(view.health).to_have_text("Degraded")
    expect(page.get_by_label("Summary")).to_contain_text("Usage1.7 MiB of 2.0 MiB")
    page.get_by_role("button", name="1 problem").click()
    expect(page.get_by_label("Problems")).to_contain_text(problem.message)


def test_a_remedy_offers_heal_all_and_commands_for_this_cluster(cluster, console, page):
    ClusterPage(page, console)
    cluster.isolate(cluster.followers()[0])
    page.get_by_role("button", name=re.compile(r"\d problem")).click()
    problems = page.get_by_label("Problems")
    expect(problems).to_contain_text("has injected faults: choose Heal all, or run")
    expect(problems).to_contain_text("to the leader: choose Heal all; if the problem remains, check the network")
    expect(problems.locator("code").first).to_contain_text(f"zraft-chaos --endpoint {cluster.endpoints[0]}")


@pytest.mark.long
def test_a_dead_node_is_to_be_started_whatever_faults_it_had(make_cluster, make_console, page):
    cluster = make_cluster(3)
    view = ClusterPage(page, make_console(cluster))
    view.choose(page.get_by_label("Faults of n1"), "Isolate")
    expect(view.node("n1")).to_contain_text("all links cut")
    cluster.kill_node("n1")
    expect(view.node("n1")).to_contain_text("Stale")
    page.get_by_role("button", name=re.compile(r"\d problem")).click()
    expect(page.get_by_label("Problems")).to_contain_text("start it")
    expect(page.get_by_label("Problems")).not_to_contain_text("Heal all")


@pytest.mark.long
def test_the_summary_says_when_one_more_failure_stops_the_cluster(make_cluster, make_console, page):
    cluster = make_cluster(5)
    view = ClusterPage(page, make_console(cluster))
    first, second, *_ = cluster.followers()
    cluster.kill_node(first)
    expect(view.node(first.name)).to_contain_text("Stale")
    expect(page.locator(".health p")).not_to_contain_text("One more failure")
    cluster.isolate(second)
    expect(page.locator(".health p")).to_contain_text("One more failure stops the cluster")


@pytest.mark.long
def test_an_outage_of_all_nodes_is_one_line_with_a_remedy(make_cluster, make_console, page):
    cluster = make_cluster(1)
    view = ClusterPage(page, make_console(cluster))
    cluster.kill_node("n1")
    expect(view.health).to_have_text("Unreachable")
    expect(page.locator(".health p")).to_contain_text("No node is responding. Check that the nodes are running")
    expect(page.locator(".health button")).to_have_count(0)


def test_a_delayed_leader_is_not_shown_as_live(console, page):
    def delay_the_leader(sample):
        nodes = [node | {"delayed": node["id"] == sample["leader"]} for node in sample["nodes"]]
        return sample | {"nodes": nodes, "verdict": "healthy"}

    show_sample(page, console, delay_the_leader)
    expect(page.locator(".health h2")).to_have_text("Waiting")
    expect(page.get_by_label("Summary")).to_contain_text("2 of 3")
    assert sorted(page.locator(".node .badge").all_inner_texts()) == ["Delayed", "Follower", "Follower"]


def test_controls_have_the_target_size_of_wcag(console, page):
    boxes = [control.bounding_box() for control in ClusterPage(page, console).controls.all()]
    assert len(boxes) > 20 and min(min(box["width"], box["height"]) for box in boxes) >= 24


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", ["zraft-{}.eu-west.internal", "production-zraft-{}", "production-zraft-{}-eu-west-b"])
def test_long_node_names_stay_distinct(console, make_page, name):
    def rename(sample):
        return json.loads(re.sub(r'"n(\d)"', lambda match: f'"{name.format(match[1])}"', json.dumps(sample)))

    page = make_page(viewport={"width": 700, "height": 900})
    show_sample(page, console, rename)
    expect(page.locator(".node h3")).to_have_text([name.format(number) for number in "123"])
    assert page.locator(".node h3").evaluate_all("all => all.every(name => name.scrollWidth <= name.clientWidth)")
    expect(page.locator(".peer .name")).to_contain_text(["zraft-1", "zraft-2", "zraft-3"])


def test_charts_show_past_values_by_pointer_and_keyboard(console, page):
    def add_history(sample):
        history = [{"time": sample["time"] - age, "writes": 500 + age} for age in reversed(range(120))]
        return sample | {"history": history}

    show_sample(page, console, add_history)
    plot, writes = page.locator(".plot").first, page.locator(".chart .note b").first
    expect(writes).to_have_text("500")
    plot.hover()
    expect(writes).to_have_text("560")
    page.mouse.move(0, 0)
    expect(writes).to_have_text("500")
    plot.press("ArrowLeft")
    expect(writes).to_have_text("501")


def test_works_under_a_path_of_a_reverse_proxy(console, page):
    def proxy(route):
        origin, prefix, path = route.request.url.partition("/zraft/")
        if prefix:
            route.continue_(url=f"{origin}/{path}")
        else:
            route.abort()

    page.route("**/*", proxy)
    page.goto(f"{console.origin}/zraft/?token={console.token}")
    expect(page.locator(".health h2")).to_have_text("Healthy")
