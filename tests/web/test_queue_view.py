"""The queue view and its routes."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC

import pytest
from playwright.sync_api import expect

from tests.web.data_api import all_pages, encode
from tests.web.data_page import MARKUP, browse, button, field, submit
from zraft.client.processes import this_process
from zraft.protocol.key_layout import stamp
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
    client.set_many({f"view/0/{number}": "" for number in range(25_000)})  # the search has to pass these
    queue.put(MARKUP)
    for value in "abc":
        queue.dead_letters.put(value)
    with queue.take():
        browse(page, console, "view/", "queues")
        expect(page.locator("#data tbody td")).to_have_text([f"view/{MARKUP}", "0", "0", "1", "3", "0", "–", "0"])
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
    expect(page.locator("#data")).to_contain_text("No dead jobs.")
    assert [entry.value for entry in client.range(f"view/{MARKUP}/items/")] == [b"b", b"a", b"c"]


@pytest.mark.sample(1)
@pytest.mark.parametrize("width", [1280, 360])
def test_a_failure_is_shown_as_text(page, console, client, width):
    def fail(item):
        raise ValueError(MARKUP + "x" * 300)

    queue = Queue(client, f"failed-{width}", max_attempts=3, retry_delay=0)
    queue.put("twelve")
    queue.work(fail, until_empty=True)
    queue.dead_letters.put("without a record")
    page.set_viewport_size({"width": width, "height": 800})
    page.goto(f"{console.url}#/data/queues?queue=failed-{width}&state=dead")
    failure = page.locator(".job-failure")
    expect(failure).to_contain_text(f"ValueError: {MARKUP}xxx")
    expect(failure.get_by_text(re.compile(r"Failed at .*\d:\d\d"))).to_be_visible()
    expect(failure.locator("bdi *")).to_have_count(0)
    expect(page.locator("#data tbody td.number")).to_have_text(["3", "Requeue", "–", "Requeue"])
    for each in (failure.locator("bdi"), button(page, "Requeue").first):
        box = each.bounding_box()
        assert box["x"] + box["width"] <= width


@pytest.mark.sample(1)
@pytest.mark.parametrize("width", [1280, 360])
def test_the_first_page_leads_to_failing_and_dead_jobs(page, make_cluster, make_console, width):
    cluster = make_cluster(1)
    page.set_viewport_size({"width": width, "height": 800})
    page.clock.install()
    page.goto(make_console(cluster).url)
    expect(page.locator(".summary h2")).to_have_text("Healthy")
    with cluster.client(15) as client:
        for name, jobs in (("few", 1), (MARKUP, 2)):
            queue = Queue(client, name, retry_delay=600)
            for _ in range(jobs):
                queue.put("job")
                queue.take().give_back()
        Queue(client, "few").dead_letters.put("job")
    page.clock.fast_forward(300_000)
    expect(page.locator(".summary a")).to_have_text(["3 failing jobs", "1 dead job"])
    expect(page.locator(".summary h2")).to_have_text("Healthy")
    page.get_by_role("link", name="3 failing jobs").click()
    expect(page.locator("#data header strong")).to_have_text(MARKUP)
    expect(page.get_by_role("link", name="Failing 2")).to_have_attribute("aria-current", "page")
    page.get_by_role("link", name="All queues").click()
    failing = page.locator("#data tbody a.warn")
    expect(failing).to_have_text(["2", "1"])
    box = failing.first.bounding_box()
    assert box["x"] + box["width"] <= width


@pytest.mark.parametrize(("code", "expected"), [("permission_denied", 1), ("unavailable", 2)])
def test_the_first_page_asks_for_failed_jobs_again_unless_that_is_denied(page, console, code, expected):
    asked = []

    def refuse(route):
        asked.append(route)
        route.fulfill(status=403, json={"code": code, "error": "refused"})

    page.route("**/api/queues/failed", refuse)
    page.clock.install()
    with page.expect_request_finished(lambda request: request.url.endswith("/api/queues/failed")):
        page.goto(console.url)
    for skipped_ms in (0, 600_000, 0, 0):
        with page.expect_request_finished(lambda request: request.url.endswith("/api/cluster")):
            page.clock.fast_forward(skipped_ms)
    assert len(asked) == expected


def test_the_oldest_due_job_and_the_waiting_clients_are_shown(page, console, client):
    client.set(b"waits/late/items/%016x-0123abcd" % (time.time_ns() - 3 * 3600 * 10**9), "")
    idle = Queue(client, "waits/idle")
    with ThreadPoolExecutor() as pool:
        taken = pool.submit(idle.take, 30)
        browse(page, console, "waits/", "queues")
        expect(page.locator("#data tbody td.optional")).to_have_text(["–", "1", "3 h", "0"])
        idle.put("job")
        taken.result().done()
    page.get_by_role("link", name="waits/late").click()
    expect(page.locator(".queue-waits")).to_have_text("Oldest job due 3 h ago · 0 waiting clients")


def test_an_urgent_job_is_shown_with_its_priority_and_true_age(page, console, client):
    client.set(b"urgent/items/%s-0123abcd" % stamp(time.time_ns() - 3 * 3600 * 10**9, 7), "urgent")
    client.set(b"urgent/items/%s-0123abcd" % stamp(time.time_ns() - 5 * 3600 * 10**9), "plain")
    page.goto(f"{console.url}#/data/queues?queue=urgent")
    states = page.locator("#data tbody td:has(.badge)")
    expect(states).to_have_text(["Waiting Priority 7 due 3 h ago", "Waiting due 5 h ago"])
    expect(page.locator(".queue-waits")).to_contain_text("Oldest job due 5 h ago")


def test_an_edit_and_a_requeue_keep_the_priority(page, console, client):
    queue = Queue(client, "corrected")
    job_id = queue.put("wrong", priority=7)
    queue.take().reject()
    queue.put("plain")
    page.goto(f"{console.url}#/data/queues?queue=corrected&search={job_id}")
    button(page, "wrong").click()
    field(page).fill("right")
    submit(page)
    button(page, "Requeue").click()
    expect(page.locator("#data tbody td:has(.badge)")).to_contain_text("Waiting Priority 7")
    with queue.take() as job:
        assert (job.id, job.value) == (job_id, b"right")


def test_a_running_time_starts_again_with_each_delivery(page, console, client):
    queue = Queue(client, "running")
    job = queue.put("slow")
    page.clock.install()
    with queue.take():
        page.goto(f"{console.url}#/data/queues?queue=running")
        expect(page.locator("#data tbody")).to_contain_text("Claimed by")
        page.clock.fast_forward(600_000)
        expect(page.locator("#data tbody")).to_contain_text("for at least 10 min")
        client.set(f"running/items/{job}", "again")  # as a claim does
        expect(page.locator("#data tbody")).not_to_contain_text("for at least")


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


def test_a_dead_letter_gets_no_ttl_and_is_deleted_with_its_error(page, console, client):
    queue = Queue(client, "buried", max_attempts=1)
    queue.put("job")
    queue.work(lambda item: 1 / 0, until_empty=True)
    _record, letter = client.range("buried/dead/")
    body = {"key": encode(letter.key), "value": "", "mod_revision": str(letter.mod_revision), "ttl": "600"}
    assert "could then not be requeued" in console.request("POST", "/api/entry", body).json["error"]
    page.goto(f"{console.url}#/data/queues?queue=buried&state=dead")
    button(page, "job").click()
    expect(button(page, "Save")).to_be_visible()
    expect(page.get_by_label("TTL")).to_have_count(0)
    for name in ("Delete", "Delete key"):
        button(page, name).click()
    expect(page.locator("#data")).to_contain_text("No dead jobs.")
    assert client.range("buried/dead/") == []


def test_a_deleted_claim_cannot_come_back_forever(console, client):
    job = Queue(client, "blocked").put("job")
    body = {"key": encode(f"blocked/claims/{job}".encode()), "value": "", "mod_revision": "0"}
    assert "block its job forever" in console.request("POST", "/api/entry", body).json["error"]
    assert client.range("blocked/claims/") == []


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


def test_the_failing_badge_opens_the_jobs_that_it_counts(page, console, client):
    queue = Queue(client, "badge", retry_delay=0)
    queue.put("failed once and running")
    queue.take().give_back()
    with queue.take():
        queue = Queue(client, "badge", retry_delay=600)
        queue.put("failed")
        queue.take().give_back()
        for _ in range(PAGE_ROWS):
            queue.put("waiting")
        browse(page, console, "badge", "queues")
        page.locator("#data tbody a.warn").click()
        expect(page.locator("#data td.value")).to_have_text(["failed"])


def test_failing_and_finished_jobs_come_in_pages(console, client):
    queue = Queue(client, "many", retry_delay=600)
    ids = {"done": [queue.put("job") for _ in range(PAGE_ROWS + 2)]}
    queue.work(lambda job: None, keep_results=600, until_empty=True)
    ids["failing"] = [queue.put("job") for _ in range(PAGE_ROWS + 2)]
    for _ in ids["failing"]:
        queue.take().give_back()
    for state, expected in ids.items():
        pages = all_pages(console, f"/api/queue?name={encode(b'many')}&state={state}")
        assert [len(page["rows"]) for page in pages] == [PAGE_ROWS, 2]
        assert {row["id"] for page in pages for row in page["rows"]} == {encode(each.encode()) for each in expected}


@pytest.mark.sample(1)
@pytest.mark.parametrize("width", [1280, 360])
def test_finished_jobs_are_shown_with_their_results(page, console, client, width):
    queue, long = Queue(client, f"finished-{width}"), MARKUP + "x" * 300
    for value in ("text", "none", "lost"):
        queue.put(value)
    queue.work(lambda job: {b"text": long, b"none": None, b"lost": 5}[job.value], keep_results=600, until_empty=True)
    page.set_viewport_size({"width": width, "height": 800})
    browse(page, console, f"finished-{width}", "queues")
    page.get_by_role("link", name=f"finished-{width}").click()
    page.get_by_role("link", name="Done 3").click()
    expect(page.locator("#data td.value")).to_have_text([long[:200] + "…", "None", "not kept"])
    expect(page.locator(".job-failure")).to_contain_text("not int")
    assert page.evaluate("document.documentElement.scrollWidth") == width
    page.get_by_role("button", name=MARKUP).click()
    expect(field(page, "Result")).to_have_value(long)
    expect(page.locator("#data img, dialog img")).to_have_count(0)


@pytest.mark.parametrize("route", ["prefix=sought", "queue=sought/{}"], ids=["all queues", "one queue"])
def test_a_job_is_found_by_its_id_in_every_state(page, console, client, route):
    name = route[:5]
    queue = Queue(client, f"sought/{name}", retry_delay=600)
    done = queue.put("done")
    queue.work(lambda job: "the result", keep_results=600, until_empty=True)
    moved = queue.put("moved by a retry")
    queue.take().give_back()
    waiting, dead = queue.put("not started"), queue.dead_letters.put("given up")
    page.goto(f"{console.url}#/data/queues?{route.format(name)}")
    for job, cells in (
        (done, ["the result", "Done"]),
        (moved, ["moved by a retry", "Delayed"]),
        (waiting, ["not started", "Waiting"]),
        (dead, ["given up", "Dead"]),
    ):
        page.get_by_label("Job ID").fill(f" {job} ")
        expect(page.locator("#data tbody td")).to_contain_text([job, *cells])
        expect(page.locator("#data td.value")).to_have_count(1)
    page.get_by_label("Job ID").fill("0" * 16 + waiting[16:])
    expect(page.locator("#data")).to_contain_text(re.compile("No job (under sought|in this queue) has this ID"))
    page.get_by_label("Job ID").fill(MARKUP)
    expect(page.locator("#data")).to_contain_text("This is not a job ID")


def test_a_job_that_a_search_has_found_is_followed_without_another_scan(page, console, client):
    queue, scans = Queue(client, "followed"), []
    job = queue.put("job", delay=600)
    page.on("request", lambda request: "/api/jobs" in request.url and scans.append(request))
    page.goto(f"{console.url}#/data/queues?search={job}")
    state, search = page.locator("#data tbody .badge"), page.get_by_label("Job ID")
    expect(state).to_have_text("Delayed")
    search.focus()
    client.delete(client.range("followed/claims/")[0].key)  # which ends the delay
    queue.work(lambda job: "the result", keep_results=600, until_empty=True)
    expect(state).to_have_text("Done")
    expect(page.locator(".found-queue")).to_have_text("In the queue followed")
    expect(search).to_be_focused()
    assert len(scans) == 1


def test_a_search_that_a_prefix_limits_says_so_and_can_be_widened(page, console, client):
    job = Queue(client, "elsewhere").put("the job")
    browse(page, console, f"{MARKUP}/")
    page.get_by_role("link", name="Queues").click()
    page.get_by_label("Job ID").fill(job)
    expect(page.locator("#data .empty")).to_contain_text(f"No job under {MARKUP}/ has this ID")
    page.get_by_role("link", name="Search all queues").click()
    expect(page.locator("#data td.value")).to_have_text("the job")


def as_date(time):
    return f"{time.astimezone(UTC):%-d %b %Y, %H:%M:%S}".replace("Sep", "Sept")


def test_the_times_of_jobs_are_dates(make_page, console, client):
    page, queue = make_page(timezone_id="UTC"), Queue(client, "dated")
    done = queue.put("job")
    queue.work(lambda job: None, keep_results=600, until_empty=True)
    delayed = [queue.find(queue.put("job", delay=hours * 3600)) for hours in (59, 61)]
    page.goto(f"{console.url}#/data/queues?queue=dated")
    rows = page.locator("#data tbody tr")
    expect(rows).to_contain_text([f"Added {as_date(job.added_at)}Due {as_date(job.due_at)}" for job in delayed])
    finished = f"Finished {as_date(queue.find(done).finished_at)}"
    page.get_by_role("link", name="Done 1").click()
    expect(rows).to_contain_text([finished])
    page.goto(f"{console.url}#/data/queues?search={done}")
    expect(page.locator(".found-queue + *")).to_contain_text(finished)


def test_the_next_job_comes_before_delayed_ones_of_a_higher_priority(page, console, client):
    queue = Queue(client, "next")
    for _ in range(60):
        queue.put("urgent later", delay=600, priority=5)
    for value in ("first", "second"):
        queue.put(value)
    page.goto(f"{console.url}#/data/queues?queue=next")
    values = page.locator("#data td.value")
    expect(values).to_have_text(["first", "second", *["urgent later"] * (PAGE_ROWS - 2)])
    button(page, "Next").click()
    expect(values).to_have_text(["urgent later"] * (62 - PAGE_ROWS))


@pytest.mark.parametrize("waiting", [0, PAGE_ROWS, PAGE_ROWS + 1])
def test_the_pages_of_a_queue_have_each_job_once(console, client, waiting):
    queue = Queue(client, f"once-{waiting}")
    delayed, running = queue.put("job", delay=600, priority=5), queue.put("job")
    with queue.take():
        expected = [*(queue.put("job") for _ in range(waiting)), delayed, running]
        pages = all_pages(console, f"/api/queue?name={encode(b'once-%d' % waiting)}")
    assert [row["id"] for page in pages for row in page["rows"]] == [encode(each.encode()) for each in expected]


def test_a_dead_letter_that_a_search_has_found_shows_its_error_and_is_requeued(page, console, client):
    queue = Queue(client, "rescued")
    job = queue.put("job")
    queue.take().reject(MARKUP)
    page.goto(f"{console.url}#/data/queues?search={job}")
    button(page, "job").click()
    expect(page.get_by_role("dialog")).to_contain_text(f"Last error{MARKUP}")
    submit(page, "Close")
    button(page, "Requeue").click()
    expect(page.locator("#data tbody .badge")).to_have_text("Waiting")


def test_a_phone_shows_the_id_and_the_times_of_a_job(make_page, console, client):
    page, job = make_page(viewport={"width": 360, "height": 640}), Queue(client, "phone").put("x" * 300, delay=600)
    page.goto(f"{console.url}#/data/queues?queue=phone")
    for text in (job, "Added", "Due "):
        expect(page.locator("#data tbody").get_by_text(re.compile(f"^{text}"))).to_be_in_viewport(ratio=1)
