"""zraft-cli queues against a real node."""

import json
import os
import re
import socket
import time

import pytest
from click.testing import CliRunner

from zraft import Client, PermissionDenied, Unavailable
from zraft.auth import directory
from zraft.cli import main
from zraft.cli.client_commands.coordination import queues
from zraft.cli.shared import output
from zraft.protocol.kinds import Role
from zraft.recipes import Queue, QueueCounts
from zraft.recipes.queue.admin import listing as queue_admin
from zraft.recipes.queue.admin.purge import Purge
from zraft.testing import Cluster


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, auth=True) as cluster:
        directory.add(cluster.folder / "keys", "app", Role.WRITE, [b"app/"])
        directory.add(cluster.folder / "keys", "reader", Role.READ)
        directory.add(cluster.folder / "keys", "worker", Role.WRITE, [b"app/jobs/"])
        directory.add(cluster.folder / "keys", "producer", Role.WRITE, [b"app/jobs/items/"])
        directory.add(
            cluster.folder / "keys", "folders", Role.WRITE, [b"app/jobs/items/", b"app/jobs/claims/"], [b"app/"]
        )
        cluster.start()
        yield cluster


@pytest.fixture
def client(cluster):
    with Client(cluster.endpoints, 30, cluster.folder / "keys/app.key") as client:
        client.delete_prefix("app/")
        yield client


@pytest.fixture
def run(cluster):
    def run(*words, credentials=None, status=0, command="queues", stdin=None):
        path = cluster.folder / f"keys/{credentials}.key" if credentials else cluster.credentials
        arguments = ["-e", cluster.endpoints[0], "--timeout", "30", command, *words]
        result = CliRunner().invoke(
            main.cli, arguments, stdin, env={"ZRAFT_CREDENTIALS": str(path)}, catch_exceptions=False
        )
        assert result.exit_code == status, result.output
        return result.output

    return run


@pytest.mark.parametrize("method", ["take", "work"])
def test_a_worker_without_the_whole_prefix_is_denied_before_it_claims_a_job(cluster, client, method):
    Queue(client, "app/jobs").put("job")
    before = client.range("app/")
    with Client(cluster.endpoints, 30, cluster.folder / "keys/folders.key") as restricted:
        queue = Queue(restricted, "app/jobs")
        with pytest.raises(PermissionDenied, match="needs write permission for the prefix 'app/jobs/'"):
            queue.take(0) if method == "take" else queue.work(print, until_empty=True)
    assert [(each.key, each.version) for each in client.range("app/")] == [(before[0].key, 1)]


def test_the_states_are_those_of_the_recipe():
    assert queues.STATES == queue_admin.STATES


def test_failing_jobs_are_counted_besides_their_state(client, run):
    queue = Queue(client, "app/failing", retry_delay=600)
    queue.put("bad")
    queue.take().give_back()
    queue.put("later", delay=600)
    listed = run("list", "app/failing", credentials="reader")
    assert listed.endswith("\tCLIENTS\tFAILING\napp/failing\t0\t2\t0\t0\t-\t0\t1\n")


def test_counts_and_items_with_their_holders(client, run, monkeypatch):
    monkeypatch.setattr(queues, "PAGE_ROWS", 1)
    queue = Queue(client, "app/jobs")
    queue.put("held")
    queue.put(b"\xff" * 100)
    queue.put("later", delay=600)
    Queue(client, "app/other").dead_letters.put("dead")
    with queue.take():
        assert re.fullmatch(r"NAME.*\napp/jobs\t1\t1\t1\t0\t\d+ s\t0\t0\napp/other\t0\t0\t0\t1\t-\t0\t0\n", run())
        counts = {"name": "app/other", "waiting": 0, "delayed": 0, "claimed": 0, "dead": 1, "failing": 0}
        assert json.loads(run("-o", "json"))[1] == {**counts, "oldest_due_seconds": None, "waiting_clients": 0}
        held, waiting, delayed = json.loads(run("show", "app/jobs", "-o", "json", credentials="reader"))
        lease = client.range("app/jobs/claims/")[0].lease
        assert [held[name] for name in ("state", "attempts", "lease", "value")] == ["claimed", 1, lease, "held"]
        assert (waiting["attempts"], waiting["lease"], list(waiting["value"])) == (0, None, ["base64"])
        assert delayed["state"] == "delayed" and 0 < delayed["left"] <= 600
        text = run("show", "app/jobs", "--limit", "2")
        assert f"\t{lease} app\t" in text and "100 bytes" in text and "more jobs follow" in text
        assert text.splitlines()[1].endswith(f"\t{socket.gethostname()}:{os.getpid()}\t-\t-")
        assert (held["host"], held["pid"], delayed["pid"]) == (socket.gethostname(), os.getpid(), None)
        assert " s\t" in run("show", "app/jobs", "--state", "delayed")
        monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
        assert " min " in run("show", "app/jobs", "--state", "delayed")


def test_a_failed_job_is_shown_requeued_and_canceled_by_its_first_id(client, run):
    def fail(item):
        raise ValueError("no \x1b[2J\tluck\n")

    queue = Queue(client, "app/jobs", max_attempts=3, retry_delay=0)
    job = queue.put("twelve")
    queue.work(fail, until_empty=True)
    (letter,) = json.loads(run("show", "app/jobs", "--state", "dead", "-o", "json"))
    assert (letter["id"], letter["attempts"], letter["error"]) == (job, 3, "ValueError: no \x1b[2J\tluck\n")
    assert (client.get(letter["key"]), letter["failed_at"]) == (b"twelve", pytest.approx(time.time(), abs=600))
    _, row = run("show", "app/jobs", "--state", "dead").splitlines()
    assert row.startswith(job) and "ValueError: no \\x1b[2J" in row.split("\t")[-1]
    assert "among the dead letters" in run("cancel", "app/jobs", job, status=1)
    run("requeue", "app/jobs", job)
    with queue.take() as item:
        assert "held by a worker" in run("cancel", "app/jobs", job, status=1)
        item.give_back(delay=600)
    run("cancel", "app/jobs", job)
    assert client.range("app/") == []


def test_a_terminal_shows_a_whole_error_below_its_row(client, run, monkeypatch):
    queue = Queue(client, "app/jobs")
    job = queue.put("twelve")
    with pytest.raises(ValueError, match="word"), queue.take():
        raise ValueError("\x1b[2J" + " word" * 47)
    other = queue.put("new")
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.setenv("COLUMNS", "79")
    lines = run("show", "app/jobs").splitlines()
    _, failed, *error, last = lines
    assert failed.startswith(job) and last.startswith(other) and max(map(len, lines)) <= 79
    assert "".join(error).split()[1:] == ["ValueError:", "\\x1b[2J", *["word"] * 47]


def test_durations_have_readable_units():
    texts = [output.duration(seconds) for seconds in (0.2, 119, 120, 7200, 30 * 86_400 - 1)]
    assert texts == ["0 s", "119 s", "2 min", "2 h", "30 days"]


def test_names_ids_and_values_are_escaped(client, run):
    name = "app/\x1b[2J\n"
    Queue(client, name).put("\x1b[31m\t")
    client.set(f"{name}/items/\x1b]0;", "")
    for text in (run(), run("show", name), run("requeue", name, "\x1b[1m", status=1)):
        assert "\\x1b" in text and "\x1b" not in text


def test_requeuing_reports_what_it_could_not_move(client, run):
    queue = Queue(client, "app/jobs")
    for value in "abc":
        queue.dead_letters.put(value)
    held, chosen, _ = (each["id"] for each in json.loads(run("show", "app/jobs", "--state", "dead", "-o", "json")))
    with queue.dead_letters.take():
        report, error = run("requeue", "app/jobs", held, chosen, chosen, "typo", "-o", "json", status=1).splitlines()
    assert json.loads(report) == {"requeued": 1, "skipped": [held], "missing": ["typo"]}
    assert "typo: not among" in error and f"{held}: held by a worker" in error
    assert run("requeue", "app/jobs", "--all") == "requeued 1 dead letter\n"
    assert run("requeue", "app/jobs", "--all") == "requeued 0 dead letters\n"
    assert "does not exist" in run("requeue", "app/jbos", "--all")
    assert [entry.value for entry in client.range("app/jobs/items/")] == [b"b", b"c"]


@pytest.mark.parametrize(
    ("line", "credentials", "status", "words"),
    [
        ("list app/", "app", 0, "app/jobs"),
        ("list", "app", 1, "permission"),
        ("show app/typo", "app", 1, "does not exist"),
        ("requeue app/jobs --all", "reader", 1, "write"),
        ("cancel app/jobs 42", "app", 2, "not a job id"),
        ("purge app/jobs --state dead", "app", 2, "--yes"),
        ("purge app/jobs --state dead --yes", "reader", 1, "write"),
        ("purge app/jobs --yes", "app", 0, "still in the queue: 1 dead"),
        ("purge app/job --state dead --yes", "app", 0, "does not exist"),
        ("requeue app/jobs/dead --all", "app", 2, "name their queue: 'app/jobs'"),
        ("requeue app/jobs", "app", 2, "--all"),
        ("requeue app/jobs id --all", "app", 2, "--all"),
    ],
)
def test_permissions_and_mistakes(client, run, line, credentials, status, words):
    Queue(client, "app/jobs").dead_letters.put("job")
    assert words in run(*line.split(), credentials=credentials, status=status).splitlines()[-1]
    assert Queue(client, "app/jobs").counts().dead == 1


def test_canceling_uses_the_ids_of_put_and_explains_what_it_kept(client, run):
    queue = Queue(client, "app/jobs")
    ids = [queue.put("held"), queue.put("waiting"), queue.put("later", delay=600)]
    dead = queue.dead_letters.put("dead")
    with queue.take() as held:
        assert [each["id"] for each in json.loads(run("show", "app/jobs", "-o", "json"))] == ids
        report, error = run("cancel", "app/jobs", *ids, ids[1], dead, "-o", "json", status=1).splitlines()
        assert json.loads(report) == {"canceled": 2, "claimed": [held.id], "dead": [dead], "missing": []}
        assert "held by a worker" in error and "'app/jobs/dead'" in error
    assert "not in the queue" in run("cancel", "app/jobs", held.id, status=1)
    assert run("cancel", "app/jobs/dead", dead) == "canceled 1 job\n"
    assert queue.counts() == QueueCounts(0, 0, 0, 0)


def test_a_purge_removes_only_what_was_confirmed(client, run, monkeypatch):
    monkeypatch.setattr(queues, "_can_ask", lambda: True)
    queue = Queue(client, "app/jobs")
    queue.put("waiting")
    queue.put("later", delay=600)
    assert "Remove 2 jobs (1 waiting, 1 delayed)" in run("purge", "app/jobs", stdin="\n", status=1)
    monkeypatch.setattr("click.confirm", lambda *_, **__: queue.put("added during the prompt"))
    assert "purged 2 jobs" in run("purge", "app/jobs")
    assert [entry.value for entry in client.range("app/jobs/")] == [b"added during the prompt"]


def test_a_purge_removes_results(client, run):
    queue = Queue(client, "app/jobs")
    queue.put("done")
    queue.work(lambda job: "answer", until_empty=True, keep_results=600)
    queue.put("waiting")
    assert "purged 1 result" in run("purge", "app/jobs", "--state", "done", "--yes")
    assert [entry.value for entry in client.range("app/jobs/")] == [b"waiting"]


def test_done_in_keeps_results_with_credentials_that_do_not_own_the_workers_leases(cluster, client):
    result = b"x" * 100  # somewhat larger than its job, so it needs a ballast
    with Client(cluster.endpoints, 30, cluster.credentials) as admin:
        queue = Queue(admin, "app/jobs", max_attempts=1)
        jobs = [queue.put("job") for _ in range(3)]
        queue.work(lambda job: client.transact(lambda t: job.done_in(t, result)), until_empty=True, keep_results=600)
        assert [queue.result(job) for job in jobs] == [result] * 3


def test_keys_that_only_resemble_a_queue_are_not_purged(client, run):
    client.set("app/shop/items/42", "shoes")
    assert "kept 1 key not written by a queue: app/shop/items/42" in run("purge", "app/shop", "--yes", status=1)
    assert client.get("app/shop/items/42") == b"shoes"


def test_a_failed_purge_reports_its_progress(client, run, monkeypatch):
    remove_page = Purge.remove_page

    async def remove_then_fail(purge):
        await remove_page(purge)
        raise Unavailable("no leader")

    monkeypatch.setattr(Purge, "remove_page", remove_then_fail)
    Queue(client, "app/jobs").put("job")
    assert "purged at least 1 job so far" in run("purge", "app/jobs", "--yes", status=3)


def test_show_follows_one_job(client, run):
    queue = Queue(client, "app/jobs", max_attempts=1)
    done, dead = queue.put("1"), queue.put("\x1b[2J")
    headings, row = (line.split("\t") for line in run("show", "app/jobs", done, credentials="reader").splitlines())
    assert row[:6] == [done, "waiting", "0", "-", "-", "0"]
    shown = dict(zip(headings, row, strict=True))
    assert (shown["DUE"], shown["FINISHED"], shown["VALUE"]) == (shown["ADDED"], "-", "1")
    assert shown["ADDED"].startswith(time.strftime("%Y-"))
    queue.work(lambda job: str(int(job.value) + 1), until_empty=True, keep_results=60)
    expected = {"id": done, "state": "done", "attempts": 1, "error": None, "result": "2"}
    found = json.loads(run("json", "queues", "show", "app/jobs", done, command="-o"))
    added_at, finished_at = found.pop("added_at"), found.pop("finished_at")
    assert found == expected | {"priority": 0, "value": None, "due_at": None}
    assert (added_at, finished_at) == (pytest.approx(time.time(), abs=600),) * 2
    assert re.search(rf"{dead}\tdead\t1\t-\tValueError: invalid literal", run("show", "app/jobs", dead))
    assert "not in the queue 'app/other'" in run("show", "app/other", done, status=1)
    assert "finished or canceled" in run("cancel", "app/jobs", done, status=1)
    assert "is not a job id" in run("show", "app/jobs", "42", status=2)
    assert "either" in run("show", "app/jobs", done, "--state", "dead", status=2)


def test_a_result_survives_an_export_with_its_ttl(client, run, tmp_path):
    queue = Queue(client, "app/jobs")
    job = queue.put("job")
    queue.work(lambda job: b"\xff", until_empty=True, keep_results=600)
    (path := tmp_path / "export.jsonl").write_text(run("app/", command="export").partition("\nexported")[0])
    client.delete_prefix("app/")
    run(str(path), command="import")
    assert queue.result(job, 0) == b"\xff" and client.range("app/")[0].lease


def test_an_import_does_not_repeat_a_job_that_has_failed_since_the_export(client, run):
    queue = Queue(client, "app/jobs", retry_delay=0)
    queue.put("job")
    text = run("app/", command="export")
    queue.take().give_back()
    assert "imported 0 keys" in run(command="import", stdin=text, credentials="worker")
    assert "read their whole queue" in run(command="import", stdin=text, credentials="producer", status=1)
    assert queue.size() == 1


def test_markers_outlast_a_purge_of_the_jobs_and_need_only_the_queues_prefix(client, run):
    queue = Queue(client, "app/jobs")
    first = queue.put("job", once="a", within=600)
    for key in "bcd":  # the last ones share a lease
        client.transact(lambda t, key=key: queue.put_in(t, "job", once=key, within=600))
    output = run("purge", "app/jobs", "--yes", credentials="app")
    assert "purged 4 jobs" in output and "4 markers" in output
    assert (queue.put("job", once="a", within=600), queue.size()) == (first, 0)
    assert "purged 4 markers" in run("purge", "app/jobs", "--state", "once", "--yes", credentials="app")
    assert not client.range("app/") and queue.put("job", once="a", within=600) != first


def test_priorities_and_markers_survive_an_export(client, run, tmp_path):
    queue = Queue(client, "app/jobs")
    plain = queue.put("plain", once="a", within=600)
    urgent, later = queue.put("urgent", priority=3), queue.put("later", priority=9, delay=600)
    (path := tmp_path / "export.jsonl").write_text(run("app/", command="export").partition("\nexported")[0])
    client.delete_prefix("app/")
    run(str(path), command="import")
    assert queue.put("again", once="a", within=600) == plain and client.range("app/jobs/.once/")[0].lease
    jobs = json.loads(run("json", "queues", "show", "app/jobs", command="-o"))
    expected = [(later, "delayed", 9), (urgent, "waiting", 3), (plain, "waiting", 0)]
    assert [(job["id"], job["state"], job["priority"]) for job in jobs] == expected
    assert 400 < jobs[0]["left"] <= 601
