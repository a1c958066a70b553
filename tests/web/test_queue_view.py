"""The queue view and its routes."""

import pytest
from playwright.sync_api import expect

from tests.web.data_api import all_pages, encode
from tests.web.data_page import MARKUP, browse, button
from zraft.client.processes import this_process
from zraft.recipes import Queue, QueueCounts
from zraft.web.data_reader import PAGE_ROWS


@pytest.fixture
def client(cluster):
    with cluster.client(15) as client:
        yield client


def test_queues_and_items_come_in_pages(console, client):
    numbers, item = range(PAGE_ROWS + 5), b"%016x-0123abcd"
    for folder in (b"items", b"dead/items"):
        client.set_many({b"paged/%02d/%s/" % (number, folder) + item % 0: "" for number in numbers})
    client.set_many({b"paged/00/items/" + item % number: "" for number in numbers})
    rows = [row for page in all_pages(console, f"/api/queues?prefix={encode(b'paged/')}") for row in page["rows"]]
    assert [(row["name"], row["dead"]) for row in rows] == [(encode(b"paged/%02d" % each), 1) for each in numbers]
    pages = all_pages(console, f"/api/queue?name={encode(b'paged/00')}")
    assert [row["id"] for page in pages for row in page["rows"]] == [encode(item % each) for each in numbers]


def test_a_requeue_must_say_which_letters(console, client):
    queue = Queue(client, "unsaid")
    queue.dead_letters.put("job")
    assert console.request("POST", "/api/queue/requeue", {"name": encode(b"unsaid")}).status == 400
    assert console.request("GET", f"/api/queue?name={encode(b'unsaid')}&state=lost").status == 400
    assert queue.counts().dead == 1


def test_inspect_and_requeue(page, console, client):
    queue = Queue(client, f"view/{MARKUP}")
    client.set_many({f"view/0/{number}": "" for number in range(25_000)})  # more than one request scans
    queue.put(MARKUP)
    for value in "abc":
        queue.dead_letters.put(value)
    with queue.take():
        browse(page, console, "view/", "queues")
        expect(page.locator("#data tbody td")).to_have_text([f"view/{MARKUP}", "0", "0", "1", "3"])
        page.get_by_role("link", name=f"view/{MARKUP}").click()
        lease = client.range(f"view/{MARKUP}/claims/")[0].lease
        expect(page.locator("#data tbody td")).to_contain_text(
            [MARKUP, f"Claimed by {this_process()}, lease {lease}", "1"]
        )
    page.get_by_role("link", name="Dead 3").click()
    button(page, "Requeue").nth(1).click()
    expect(page.get_by_role("link", name="Dead 2")).to_be_visible()
    button(page, "Requeue all").click()
    button(page, "Requeue 2 dead letters").click()
    expect(page.locator("#data")).to_contain_text("No dead items.")
    assert [entry.value for entry in client.range(f"view/{MARKUP}/items/")] == [b"b", b"a", b"c"]


def test_a_read_only_console_cannot_requeue(page, cluster, make_console, client):
    queue, console = Queue(client, "watched"), make_console(cluster, "--read-only")
    queue.dead_letters.put("failed job")
    page.goto(f"{console.url}#/data/queues?queue=watched&state=dead")
    expect(page.locator("#data tbody")).to_contain_text("failed job")
    expect(page.get_by_role("button", name="Requeue")).to_have_count(0)
    assert console.request("POST", "/api/queue/requeue", {"name": encode(b"watched"), "all": True}).status == 403
    assert queue.counts() == QueueCounts(0, 0, 0, 1)


def test_only_unclaimed_dead_letters_can_be_edited(console, client):
    queue = Queue(client, "guarded")
    queue.put("claimed")
    queue.put("waiting")
    queue.put("delayed", delay=600)
    queue.dead_letters.put("dead and claimed")
    queue.dead_letters.put("dead")
    client.set("guarded/items/note", "not a job")
    with queue.take(), queue.dead_letters.take():
        for entry in [*client.range("guarded/items/"), *client.range("guarded/dead/items/")]:
            is_editable = entry.value in (b"dead", b"not a job")
            body = {"key": encode(entry.key), "value": encode(b"edited"), "mod_revision": str(entry.mod_revision)}
            assert console.request("POST", "/api/entry", body).status == (200 if is_editable else 400)
            assert client.get(entry.key) == (b"edited" if is_editable else entry.value)


def test_the_api_deletes_a_job_like_any_other_key(console, client):
    queue = Queue(client, "deleted")
    queue.put("waiting")
    (entry,) = client.range("deleted/items/")
    body = {"key": encode(entry.key), "mod_revision": str(entry.mod_revision)}
    assert console.request("POST", "/api/entry/delete", body).status == 200
    assert queue.counts() == QueueCounts(0, 0, 0, 0)


def test_jobs_have_exact_ids_and_open_read_only(page, console, client):
    queue = Queue(client, "exact")
    held = queue.put("held")
    later = queue.put("later", delay=30 * 86_400)
    lease = client.grant_lease(600, 2**63 - 25).id  # a JavaScript number would round it
    client.set(f"exact/claims/{held}", "", lease=lease)
    page.goto(f"{console.url}#/data/queues?queue=exact")
    expect(page.locator("#data tbody td")).to_contain_text([held, f"by lease {lease}", later, "due in 30 days"])
    button(page, "later").click()
    expect(page.get_by_role("dialog")).to_contain_text("A queued job is read-only")
    expect(button(page, "Save").or_(button(page, "Delete"))).to_have_count(0)
    button(page, "Close").click()
    button(page, str(lease)).click()
    expect(page.get_by_role("dialog")).to_contain_text(f"exact/claims/{held}")
