"""The three rules of `static/actions.js`, for every action, in a browser."""

import re
import secrets
from collections.abc import Callable
from contextlib import nullcontext
from typing import NamedTuple
from urllib.parse import quote

import pytest
from playwright.sync_api import Locator, expect

from tests.web.cluster_page import ClusterPage
from tests.web.data_api import encode
from tests.web.data_page import browse, button, field, submit
from zraft.recipes import Lock, Queue, QueueCounts, RateLimit
from zraft.web.assets import STATIC

WARNING = "dialog:not(.editor) .notice.warn"


class Scene:
    """A page, and data under a name of its own. The functions below lead up to the last click of each action."""

    def __init__(self, page, console, cluster, client):
        self.page, self.console, self.cluster, self.client = page, console, cluster, client
        self.name = secrets.token_hex(4)
        self.key = f"{self.name}/k"
        self.queue = Queue(client, self.name)
        self.posts = []
        page.on("request", lambda request: request.method == "POST" and self.posts.append(request.url))

    def open_key(self, key, *clicks):
        self.page.goto(f"{self.console.url}#/data/keys?key={quote(key)}")
        for name in clicks:
            button(self.page, name).click()

    def open_versions(self, *clicks):
        for value in ("old", "seen"):
            self.client.set(self.key, value)
        self.open_key(self.key, *clicks)

    def open_dead_letters(self, *clicks):
        self.letters = [self.queue.dead_letters.put(value) for value in "abc"]
        self.page.goto(f"{self.console.url}#/data/queues?queue={self.name}&state=dead")
        for name in clicks:
            button(self.page, name).click()

    def menu_item(self, control, item):
        control(ClusterPage(self.page, self.console)).click()
        return self.page.get_by_role("menuitem", name=item)

    def settle(self):
        """Wait until the page has sent whatever the input so far makes it send."""
        for _ in range(2):
            self.page.wait_for_event("requestfinished", lambda request: request.url.endswith("/api/cluster"))


def create(scene):
    browse(scene.page, scene.console, scene.key)
    button(scene.page, "New key").click()
    return button(scene.page, "Create")


def save(scene):
    scene.open_versions()
    field(scene.page).fill("mine")
    return button(scene.page, "Save")


def restore_version(scene):
    scene.open_versions("History")
    expect(field(scene.page, "Earlier value")).to_have_value("old")
    button(scene.page, "Restore").click()
    return button(scene.page.get_by_role("dialog", name="Restore version"), "Restore")


def delete_key(scene):
    scene.open_versions("Delete")
    return button(scene.page, "Delete key")


def delete_folder(scene):
    scene.client.set(scene.key, "seen")
    browse(scene.page, scene.console, f"{scene.name}/")
    button(scene.page, "Delete folder").click()
    return button(scene.page, "Delete 1 key")


def requeue(scene):
    scene.open_dead_letters()
    return button(scene.page, "Requeue").first


def requeue_all(scene):
    scene.open_dead_letters("Requeue all")
    return button(scene.page, "Requeue 3 dead letters")


def node_fault(item, node="n2"):
    return lambda scene: scene.menu_item(lambda view: view.page.get_by_label(f"Faults of {node}"), item)


def actor_fault(item):
    return lambda scene: scene.menu_item(lambda view: view.actor("n2", "snapshot_writer").get_by_role("button"), item)


def cut_link(scene):
    return scene.menu_item(lambda view: view.link("n1", "n3"), "Cut link")


def heal_link(scene):
    view = ClusterPage(scene.page, scene.console)
    view.choose(view.link("n1", "n3"), "Cut link")
    expect(scene.page.locator("#toasts")).to_contain_text("Cut the link")
    view.link("n1", "n3", "cut").click()
    scene.posts.clear()
    return scene.page.get_by_role("menuitem", name="Heal link")


def heal_all(scene):
    ClusterPage(scene.page, scene.console)
    return button(scene.page, "Heal all")


def tour_step(scene):
    scene.page.goto(scene.console.url)
    button(scene.page, "Tour").click()
    return scene.page.locator(".tour-run[aria-disabled=false]")


class Action(NamedTuple):
    prepare: Callable[[Scene], Locator]
    success: str


ACTIONS = {
    "create": Action(create, "Saved at revision"),
    "save": Action(save, "Saved at revision"),
    "restore": Action(restore_version, "Restored at revision"),
    "delete key": Action(delete_key, "Deleted at revision"),
    "delete folder": Action(delete_folder, "Deleted 1 key."),
    "requeue": Action(requeue, "Requeued 1 dead letter."),
    "requeue all": Action(requeue_all, "Requeued 3 dead letters."),
    "kill": Action(actor_fault("Kill"), "Killed snapshot_writer on n2"),
    "stall": Action(actor_fault("Stall"), "Stalled snapshot_writer on n2"),
    "isolate": Action(node_fault("Isolate"), "Isolated n2"),
    "slow disk": Action(node_fault("Slow disk"), "Slowed the disk of n2"),
    "cut link": Action(cut_link, "Cut the link between n1 and n3"),
    "heal link": Action(heal_link, "Healed the link between n1 and n3"),
    "heal node": Action(node_fault("Heal node"), "Found no faults on n2"),
    "heal all": Action(heal_all, "Found no faults"),
    "tour": Action(tour_step, "Verified"),
}
every_action = pytest.mark.parametrize("action", ACTIONS.values(), ids=ACTIONS)


@pytest.fixture
def client(cluster):
    with cluster.client(15) as client:
        yield client


@pytest.fixture
def scene(page, console, cluster, client):
    return Scene(page, console, cluster, client)


def test_only_actions_js_sends_changes():
    assert [path.name for path in STATIC.rglob("*.js") if '"POST"' in path.read_text()] == ["actions.js"]


# --- An action affects exactly what the user saw and confirmed, once.


@pytest.mark.sample(4)
@every_action
def test_a_double_click_acts_once(scene, page, action):
    action.prepare(scene).hover()
    for click_count in (1, 2):  # the page has changed by the second click
        page.mouse.down(click_count=click_count)
        page.mouse.up(click_count=click_count)
        # A closed dialog with the same text stays in the page until its `close` event.
        expect(page.get_by_text(action.success).locator("visible=true")).to_be_visible()
        scene.settle()
    assert len(scene.posts) == 1


@pytest.mark.sample(2)
@pytest.mark.parametrize("prepare", [create, save, requeue, heal_all, tour_step])
def test_a_control_is_ignored_while_its_action_runs(scene, page, prepare):
    unanswered = []
    page.route("**/api/**", lambda route: unanswered.append(route) if route.request.post_data else route.fallback())
    control = prepare(scene)
    for _ in range(2):
        control.press("Enter")
    scene.settle()
    (route,) = unanswered
    route.abort()


def test_a_held_key_repeats_nothing(scene, page):
    heal_all(scene).focus()
    for _ in range(2):
        page.keyboard.down("Enter")
        scene.settle()
    assert len(scene.posts) == 1


def test_the_second_half_of_a_double_click_confirms_nothing(scene, page):
    confirm = delete_key(scene)
    confirm.hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    scene.settle()
    expect(confirm).to_be_visible()
    assert scene.posts == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("prepare", [create, save, restore_version, delete_key, delete_folder])
def test_a_write_that_the_user_has_not_seen_is_kept(scene, page, prepare):
    control = prepare(scene)
    control.wait_for()
    scene.client.set(scene.key, "theirs")
    control.click()
    expect(page.get_by_text(re.compile("Conflict: the key|Deleted 0 keys. Kept 1 key"))).to_be_visible()
    assert scene.client.get(scene.key) == b"theirs"


def test_requeue_all_moves_only_what_was_confirmed(scene, page, client):
    confirm = requeue_all(scene)
    confirm.wait_for()
    scene.queue.dead_letters.put("later")
    client.set(f"{scene.name}/dead/items/{scene.letters[0]}", "edited")
    client.delete(f"{scene.name}/dead/items/{scene.letters[1]}")
    confirm.click()
    expect(page.locator("#toasts .warn")).to_have_text(re.compile("Requeued 1 dead letter. Skipped 1.* 1 had already"))
    assert [entry.value for entry in client.range(f"{scene.name}/items/")] == [b"c"]


def test_a_requeue_moves_only_the_version_on_display(scene, page, console, client):
    control = requeue(scene)
    shown = console.get(f"/api/queue?name={encode(scene.name.encode())}&state=dead")
    page.route("**/api/queue?*", lambda route: route.fulfill(json=shown))
    client.set(f"{scene.name}/dead/items/{scene.letters[0]}", "edited")
    control.click()
    expect(page.locator("#toasts")).to_contain_text("Requeued 0 dead letters. Skipped 1")
    assert scene.queue.counts().dead == 3


def test_a_dead_letter_is_requeued_right_after_its_edit(scene, page, console, client):
    scene.open_dead_letters("a")
    shown = console.get(f"/api/queue?name={encode(scene.name.encode())}&state=dead")
    page.route("**/api/queue?*", lambda route: route.fulfill(json=shown))
    field(page).fill("corrected")
    submit(page)
    button(page, "Requeue").first.click()
    expect(page.locator("#toasts")).to_contain_text("Requeued 1 dead letter.")
    assert [entry.value for entry in client.range(f"{scene.name}/items/")] == [b"corrected"]


def test_a_dead_letter_that_is_requeued_during_its_edit_gets_no_second_copy(scene, page, console):
    scene.open_dead_letters("a")
    field(page).fill("corrected")
    console.post("/api/queue/requeue", {"name": encode(scene.name.encode()), "all": True, "revision": str(2**62)})
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("This job was requeued")
    expect(field(page, "Your draft")).to_have_value("corrected")
    expect(button(page, "Create")).to_be_hidden()
    body = {"key": encode(f"{scene.name}/dead/items/{scene.letters[0]}".encode()), "value": "", "mod_revision": "0"}
    assert "This job was requeued" in console.request("POST", "/api/entry", body).json["error"]
    assert scene.queue.counts() == QueueCounts(3, 0, 0, 0)


def test_a_delete_that_meets_a_conflict_offers_no_write_instead(scene, page, client):
    confirm = delete_key(scene)
    client.set(scene.key, "theirs")
    confirm.click()
    expect(page.get_by_role("alert")).to_contain_text("so it was not deleted")
    expect(field(page)).to_have_value("theirs")
    expect(button(page, "Overwrite")).to_have_count(0)
    client.delete(scene.key)
    button(page, "Delete").click()
    submit(page, "Delete key")
    expect(page.locator("#toasts")).to_have_text("The key had already been deleted, or had expired.")


def test_a_restored_version_without_a_lease_stays_so_after_a_conflict(scene, page, client):
    confirm = restore_version(scene)
    client.set(scene.key, "theirs", ttl=600)
    confirm.click()
    expect(page.get_by_label("Remove the lease")).to_be_checked()
    submit(page, "Overwrite")
    entry = client.get_entry(scene.key)
    assert (entry.value, entry.lease or None) == (b"old", None)


def test_healing_a_node_leaves_the_isolation_of_another(scene, page, console, cluster):
    heal = node_fault("Heal node")(scene)
    console.post("/api/faults", {"action": "cut", "node": "n2", "peer": "n3"})
    console.post("/api/faults", {"action": "isolate", "node": "n1", "confirmed": True})
    isolation = cluster.statuses()["n1"]["faults"]
    heal.click()
    expect(page.locator("#toasts .warn")).to_have_text("Healed n2. The faults of n1 still affect its links")
    assert [status["faults"] or None for status in cluster.statuses().values()] == [isolation, None, None]


# --- A message reports only what has happened.


@pytest.mark.sample(4)
@every_action
def test_a_lost_response_is_an_unknown_outcome(scene, page, action):
    control = action.prepare(scene)
    page.route("**/api/**", lambda route: route.abort() if route.request.post_data else route.fallback())
    control.click()
    expect(page.get_by_text("Outcome unknown")).to_be_visible()
    expect(page.locator("#toasts .ok")).to_have_count(0)


def test_a_kill_is_reported_after_the_restart(scene, page, cluster):
    kill = actor_fault("Kill")(scene)
    before = cluster.statuses()["n2"]["actors"]["snapshot_writer"]["incarnation"]
    kill.click()
    expect(page.locator("#toasts .ok")).to_be_visible()
    assert cluster.statuses()["n2"]["actors"]["snapshot_writer"]["incarnation"] == before + 1


@pytest.mark.sample(1)
@pytest.mark.parametrize("item", ["Kill", "Stall"])
def test_a_stalled_actor_is_neither_killed_nor_stalled(scene, page, cluster, item):
    control = actor_fault(item)(scene)
    cluster.stall_actor("n2", "snapshot_writer", 600)
    control.click()
    expect(page.locator("#toasts .bad")).to_contain_text("snapshot_writer on n2 is stalled, so nothing was changed")


@pytest.mark.long
def test_a_dead_node_is_not_healed(page, make_cluster, make_console):
    cluster = make_cluster(3)
    view = ClusterPage(page, make_console(cluster))
    cluster.kill_node("n2")
    view.choose(page.get_by_label("Faults of n2"), "Heal node")
    expect(page.locator("#toasts .bad")).to_have_text("n2 is not responding, so nothing was changed")
    button(page, "Heal all").click()
    expect(page.locator("#toasts .warn")).to_have_text(
        "Found no faults on n1, n3. Could not check n2, which did not respond"
    )


# --- Whatever would break a live lock or claim says so first.


@pytest.fixture(params=["lock", "claim", "delay", "result", "marker", "window"])
def live_key(request, scene, client):
    """A key that is in use and has an earlier version, and the start of the warning about it."""
    if request.param == "lock":
        holding, warning = Lock(client, scene.name), f"a lock or election that is in use: {scene.name}."
    elif request.param == "claim":
        scene.queue.put("job")
        holding, warning = scene.queue.take(), f"the claim of a running job in {scene.name}."
    elif request.param == "result":
        scene.queue.put("job")
        scene.queue.work(lambda job: "result", keep_results=600, until_empty=True)
        holding, warning = nullcontext(), f"the result of a job in {scene.name}."
    elif request.param == "marker":
        scene.queue.put("job", once="order-7", within=600)
        holding, warning = nullcontext(), f"the marker of a unique job in {scene.name}."
    elif request.param == "window":
        holding, warning = RateLimit(client, scene.name, 5, 600), f"the count of a rate limit: {scene.name}."
    else:
        scene.queue.put("job", delay=600)
        holding, warning = nullcontext(), f"the delay of a job in {scene.name}."
    with holding:
        *_, entry = [each for each in client.range(f"{scene.name}/") if each.lease]
        client.set(entry.key, entry.value, lease=entry.lease)
        yield entry.key.decode(), warning


@pytest.mark.sample(3)
@pytest.mark.parametrize("clicks", [["Save"], ["Delete"], ["History", "Restore"]], ids=" ".join)
def test_a_change_of_a_live_key_warns_first(scene, page, live_key, clicks):
    key, warning = live_key
    scene.open_key(key)
    page.get_by_label("TTL").fill("5")
    for name in clicks:
        button(page, name).click()
    expect(page.locator(WARNING)).to_contain_text(warning)
    button(page, "Cancel").click()
    assert scene.posts == []


@pytest.mark.sample(2)
def test_overwriting_a_live_key_with_a_new_one_warns_first(scene, page, live_key):
    key, warning = live_key
    browse(page, scene.console, key)
    button(page, "New key").click()
    page.get_by_label("TTL").fill("600")
    for name in ("Create", "Overwrite"):
        button(page, name).click()
    expect(page.locator(WARNING)).to_contain_text(warning)


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("folder", "warnings"),
    [
        ("", ["lock or election", "running job"]),
        ("lock/", ["lock or election"]),
        ("jobs/", ["running job"]),
        ("jobs/items/", ["running job"]),
        ("jobs/claims/", ["running job", "delay"]),
        ("triage/", ["running job"]),
        ("idle/", []),
    ],
)
def test_deleting_a_folder_warns_of_what_is_in_use(scene, page, client, folder, warnings):
    jobs, triage, idle = (Queue(client, f"{scene.name}/{name}") for name in ("jobs", "triage", "idle"))
    for queue in (jobs, triage.dead_letters, idle):
        queue.put("due")
        queue.put("delayed", delay=600)
    with Lock(client, f"{scene.name}/lock"), jobs.take(), triage.dead_letters.take():
        browse(page, scene.console, f"{scene.name}/{folder}")
        button(page, "Delete folder").click()
        expect(page.locator("dialog")).to_contain_text("will be deleted")
        expect(page.locator(WARNING)).to_have_text(list(map(re.compile, warnings)))


def test_a_job_that_starts_after_the_confirmation_survives_its_folder(scene, page):
    scene.queue.put("job")
    browse(page, scene.console, f"{scene.name}/")
    button(page, "Delete folder").click()
    button(page, "Delete 1 key").wait_for()
    with scene.queue.take():
        button(page, "Delete 1 key").click()
        expect(page.locator("#toasts")).to_contain_text("Deleted 0 keys. Kept 2 keys")


@pytest.mark.sample(1)
@pytest.mark.parametrize("prepare", [requeue, requeue_all])
def test_a_requeue_leaves_a_dead_letter_that_a_worker_holds(scene, page, prepare):
    control = prepare(scene)
    control.wait_for()
    with scene.queue.dead_letters.take():
        control.click()
        expect(page.locator("#toasts")).to_contain_text("Skipped 1")
        assert scene.client.get(f"{scene.name}/dead/items/{scene.letters[0]}") == b"a"


@pytest.mark.sample(2)
@pytest.mark.parametrize("item", ["Isolate", "Stall", "Kill", "Cut link"])
def test_a_fault_that_may_cost_the_quorum_asks_first(scene, page, console, cluster, item):
    view, leader = ClusterPage(page, console), cluster.wait_for_leader()
    node, isolated = (each.name for each in cluster.followers())
    shown = console.get("/api/cluster")
    page.route("**/api/cluster", lambda route: route.fulfill(json=shown))  # the page has not seen the first fault yet
    console.post("/api/faults", {"action": "isolate", "node": isolated})
    controls = {"Isolate": page.get_by_label(f"Faults of {node}"), "Cut link": view.link(leader, node)}
    view.choose(controls.get(item, view.actor(node, "log_writer").get_by_role("button")), item)
    expect(page.get_by_role("dialog", name=node)).to_contain_text("The cluster may stop")
    button(page, "Cancel").click()
    scene.settle()
    expect(page.locator("#toasts p")).to_have_count(0)
    assert len(scene.posts) == 1
    assert [name for name, status in cluster.statuses().items() if status["faults"]] == [isolated]


@pytest.mark.long
def test_stalling_a_leader_asks_first_and_needs_no_quorum(page, make_cluster, make_console):
    view = ClusterPage(page, make_console(make_cluster(1)))
    for actor, outcome in (("applier", "Stalled applier on n1"), ("log_writer", "log_writer on n1")):
        view.choose(view.actor("n1", actor).get_by_role("button"), "Stall")
        page.get_by_role("dialog", name=f"Stall {actor} on n1?").get_by_role("button", name="Stall").click()
        expect(page.locator("#toasts")).to_contain_text(outcome)


def test_stalling_the_leader_of_a_healthy_cluster_asks_first(scene, page, cluster):
    view, leader = ClusterPage(page, scene.console), cluster.wait_for_leader()
    view.choose(view.actor(leader, "applier").get_by_role("button"), "Stall")
    expect(page.get_by_role("dialog")).to_contain_text(f"{leader} is the leader")
    assert not cluster.statuses()[leader]["faults"]


def test_a_lock_outlives_the_tours_partition(scene, console, client):
    with Lock(client, scene.name):
        holders = client.range(f"{scene.name}/")
        tour_step(scene).wait_for()
        button(scene.page.locator("#tour"), "3 Elect a leader").click()
        button(scene.page, "Isolate the leader").click()
        expect(scene.page.get_by_role("log")).to_contain_text("Verified")
        assert client.range(f"{scene.name}/") == holders
