"""`import` beside a queue that has gone on since the export."""

from contextlib import nullcontext

import pytest

from tests.unit.cli.programs import assert_error, outcome, run_cli
from tests.unit.client.fake_node import FakeNode, Store
from tests.wording import mentions
from zraft import Client
from zraft.recipes import Queue
from zraft.recipes.queue.layout import Layout

DAY = 86_400


@pytest.fixture
def store(monkeypatch, patient_clients):
    with FakeNode(Store()) as node, Client([node.endpoint]) as client:
        monkeypatch.setattr("zraft.cli.shared.session.CliSession.connect", lambda session: nullcontext(client))
        yield client


@pytest.fixture
def queue(store):
    return Queue(store, "app/jobs", retry_delay=0)


def keep(queue):
    pass


def release(queue):
    queue.take(timeout=0).release()


def retry(queue):
    queue.take(timeout=0).give_back()


def retry_tomorrow(queue):
    queue.take(timeout=0).give_back(delay=DAY)


def reject(queue):
    queue.take(timeout=0).reject("declined")


def requeue(queue):
    assert run_cli("queues", "requeue", "--all", "app/jobs").exit_code == 0


def reject_and_requeue(queue):
    reject(queue), requeue(queue)


def assert_changes_nothing(store, text, has_moved=True):
    before = store.range("")
    status, stdout, stderr = outcome(run_cli("import", stdin=text))
    assert (status, stdout) == (0, "imported 0 keys\n")
    assert mentions(stderr, "skipping 1 key ... app/jobs/ ... queues requeue") if has_moved else not stderr
    assert store.range("") == before


@pytest.mark.parametrize("priority", [0, 3])
@pytest.mark.parametrize("after", [keep, release, retry, retry_tomorrow, reject, reject_and_requeue])
@pytest.mark.parametrize("before", [keep, release, retry, reject_and_requeue])
def test_a_job_that_the_queue_still_has_is_not_added_again(store, queue, before, after, priority):
    queue.put("charge", priority=priority)
    before(queue)
    text = run_cli("export").stdout
    after(queue)
    assert_changes_nothing(store, text, has_moved=after is not keep)


def retry_twice(queue):
    retry(queue), retry(queue)


def retry_and_reject(queue):
    retry_twice(queue), reject(queue)


@pytest.mark.parametrize("priority", [0, 3])
@pytest.mark.parametrize("after", [release, retry, reject, reject_and_requeue])
@pytest.mark.parametrize("before", [retry_twice, reject_and_requeue])
def test_a_job_that_was_exported_without_its_record_is_not_added_again(store, queue, before, after, priority):
    queue.put("charge", priority=priority)
    before(queue)
    text = run_cli("export", "app/jobs/items/").stdout
    after(queue)
    assert_changes_nothing(store, text)


@pytest.mark.parametrize("priority", [0, 3])
def test_a_dead_letter_that_was_exported_without_its_record_does_not_return(store, queue, priority):
    queue.put("charge", priority=priority)
    retry_and_reject(queue)
    text = run_cli("export", "app/jobs/dead/items/").stdout
    requeue(queue)
    assert_changes_nothing(store, text)


def test_a_job_whose_record_the_queue_has_lost_is_not_added_again(store, queue):
    queue.put("charge")
    text = run_cli("export").stdout
    retry_twice(queue)
    store.delete_prefix("app/jobs/.errors/")
    assert_changes_nothing(store, text)


@pytest.mark.parametrize(("exported", "payload"), [("app/jobs/items/", "other"), ("app/", "lost")])
def test_a_job_that_differs_in_its_id_or_its_payload_returns(store, queue, monkeypatch, exported, payload):
    monkeypatch.setattr("secrets.token_hex", lambda size: "ab" * size)
    queue.put("lost")
    retry_twice(queue)
    text = run_cli("export", exported).stdout
    store.delete_prefix("app/")
    queue.put(payload)
    assert (run_cli("import", stdin=text).stderr, queue.size()) == ("", 2)


def test_an_imported_job_does_not_take_its_unique_key_from_another(store, queue):
    queue.put("exported", unique="k")
    text = run_cli("export").stdout
    queue.take(timeout=0).done()
    live = queue.put("live", unique="k", delay=DAY)
    run_cli("import", stdin=text)
    with queue.take(timeout=0) as imported:
        assert imported.value == b"exported"
    assert queue.put("third", unique="k") == live


def test_short_queues_share_their_requests(store, monkeypatch):
    store.set_many({b"q%d/items/%s" % (number, Layout(b"").new_name()): "job" for number in range(100)})
    text, requests = run_cli("export").stdout, []
    monkeypatch.setattr(store, "_run", lambda *given, run=store._run: requests.append(1) or run(*given))
    assert_changes_nothing(store, text, has_moved=False)
    assert 0 < len(requests) < 25


def test_a_dead_letter_that_was_requeued_does_not_return(store, queue):
    queue.put("charge")
    reject(queue)
    text = run_cli("export", "app/jobs/dead/").stdout
    requeue(queue)
    assert_changes_nothing(store, text)


@pytest.mark.parametrize("name", ["app/jobs", "app/jobs/dead"])
def test_the_delay_of_a_job_that_has_moved_does_not_return(store, name):
    queue = Queue(store, name)
    queue.put("charge", delay=DAY)
    text = run_cli("export").stdout
    store.delete_prefix(f"{name}/claims/")  # as if the delay had ended
    retry(queue)
    assert_changes_nothing(store, text)


def test_an_interrupted_import_completes_a_file_that_has_a_job_twice(store, queue):
    queue.put("charge")
    waiting = run_cli("export").stdout
    reject(queue)
    dead = run_cli("export").stdout
    assert run_cli("import", stdin=dead + waiting).stdout == "imported 1 keys\n"
    assert (queue.counts().waiting, queue.counts().dead) == (1, 1)


@pytest.mark.parametrize("before", [keep, retry])
@pytest.mark.parametrize("deleted", ["app/", "app/jobs/items/"])
def test_a_deleted_job_returns_beside_another_with_the_same_random_half(store, queue, monkeypatch, before, deleted):
    monkeypatch.setattr("secrets.token_hex", lambda size: "ab" * size)
    lost = queue.put("lost")
    before(queue)
    text = run_cli("export").stdout
    store.delete_prefix(deleted)
    other = queue.put("other")
    retry(queue)
    assert run_cli("import", stdin=text).exit_code == 0
    assert {queue.take(timeout=0).id for _ in range(2)} == {lost, other}


def test_a_job_of_another_queue_does_not_count(store, queue):
    job = queue.put("charge")
    text = run_cli("export").stdout
    retry(queue)
    copy = Queue(store, "app/copy")
    copy.put("other")
    assert run_cli("import", stdin=text.replace("app/jobs/", "app/copy/")).stdout == "imported 1 keys\n"
    assert copy.find(job).state == "waiting"


@pytest.fixture
def during_the_check(store, monkeypatch):
    """Return a function that schedules a change for the time between the reads of the jobs and of their records."""

    def schedule(change):
        monkeypatch.setattr("zraft.cli.client_commands.copying.import_jobs.PAGE_BYTES", 0)  # as if the queue were long

        def scan(keys, read=store.scan, **options):
            if keys == Layout(b"app/jobs").records:
                change()
            return read(keys, **options)

        monkeypatch.setattr(store, "scan", scan)

    return schedule


@pytest.mark.parametrize("move", [retry, reject])
def test_a_job_that_moves_during_the_check_is_found(store, queue, during_the_check, move):
    queue.put("charge")
    text = run_cli("export").stdout
    retry(queue), retry(queue)  # after the second, only its record has its id
    before = store.revision()
    during_the_check(lambda: move(queue))
    assert run_cli("import", stdin=text).stdout == "imported 0 keys\n"
    assert store.revision() > before


def test_a_compaction_during_the_check_imports_nothing(store, queue, during_the_check):
    queue.put("charge"), store.set("app/other", "1")
    text = run_cli("export").stdout
    retry_twice(queue), store.delete("app/other")
    during_the_check(lambda: store.compact_history(store.set("app/busy", "")))
    assert_error(run_cli("import", stdin=text), 1, "zraft-cli: nothing was imported ... again")
    assert (queue.size(), store.get("app/other")) == (1, None)
