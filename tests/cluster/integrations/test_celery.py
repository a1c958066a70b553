"""Celery's own commands on real nodes, with restricted credentials."""

import os
import runpy
import signal
import subprocess
import sys
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
from celery import chord, group
from celery.exceptions import TaskRevokedError
from kombu import pools
from kombu.exceptions import EncodeError

import zraft
from zraft.auth import directory
from zraft.integrations import connection
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role
from zraft.recipes import Queue
from zraft.testing import Cluster

SECONDS = 120

TASKS = """
import os, signal, time
from pathlib import Path

import zraft.integrations.celery
from celery import Celery

FOLDER = Path(__file__).parent
app = Celery("tasks", broker="zraft://", backend="zraft://", set_as_current=False)
app.conf.broker_transport_options = {options!r}
app.conf.beat_schedule = {{"tick": {{"task": "square", "schedule": 0.2, "args": [-1]}}}}

@app.task(name="square", shared=False, bind=True)
def square(self, number, failures=0, gate=""):
    with open(FOLDER / "starts", "a") as starts:
        starts.write(f"{{number}}\\n")
    while not (FOLDER / gate).exists():
        time.sleep(0.02)
    if self.request.retries < failures:
        raise self.retry(countdown=0)
    return number * number

@app.task(name="total", shared=False)
def total(numbers):
    return sum(numbers)

@app.task(name="large", shared=False)
def large():
    return "x" * 2_000_000

@app.task(name="crash", shared=False)
def crash(whole_worker):
    os.kill(0 if whole_worker else os.getpid(), signal.SIGKILL)
"""


class Application:
    """The tasks in this process, which sends them, and their workers. The two have different credentials."""

    def __init__(self, cluster, folder, **options):
        self.cluster, self.folder, self.processes = cluster, folder, []
        (folder / "tasks.py").write_text(TASKS.format(options=options))
        (folder / "starts").touch()
        (folder / "log").touch()
        self.tasks = SimpleNamespace(**runpy.run_path(str(folder / "tasks.py")))
        self.control = self.tasks.app.control
        self.client = connection.connect(None, None, None, "celery/")
        self.queue = Queue(self.client, "queues/celery")

    def start(self, *arguments):
        environment = {**os.environ, "ZRAFT_CREDENTIALS": str(self.cluster.folder / "keys/worker.key")}
        with open(self.folder / "log", "a") as log:
            command = [sys.executable, "-m", "celery", "-A", "tasks", *arguments]
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.processes.append(
                subprocess.Popen(command, cwd=self.folder, env=environment, process_group=0, **streams)
            )
        return self.processes[-1]

    def start_worker(self, pool="prefork"):
        return self.start("worker", "--concurrency=2", f"--pool={pool}", "--without-mingle")

    def kill(self, process):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    @property
    def starts(self):
        return [int(word) for word in (self.folder / "starts").read_text().split()]

    def wait_for_start(self, number):
        eventually(f"task {number} starts", lambda: number in self.starts, SECONDS)

    def close(self):
        for process in self.processes:
            self.kill(process)
        self.tasks.app.close()
        pools.reset()  # they belong to the process
        print((self.folder / "log").read_text())


def secured(cluster):
    for name in ("web", "worker"):
        directory.add(cluster.folder / "keys", name, Role.WRITE, [b"shop/"], [])
    cluster.start()
    return cluster


@pytest.fixture(scope="module")
def node():
    with Cluster(1, auth=True) as cluster:
        yield secured(cluster)


@pytest.fixture
def make_application(tmp_path, monkeypatch, request):
    def make(cluster, **options):
        monkeypatch.setenv("ZRAFT_ENDPOINTS", ",".join(cluster.endpoints))
        monkeypatch.setenv("ZRAFT_CREDENTIALS", str(cluster.folder / "keys/web.key"))
        monkeypatch.setenv("ZRAFT_PREFIX", f"shop/{tmp_path.name}/")
        client = zraft.Client()
        request.addfinalizer(client.close)
        monkeypatch.setattr(connection, "_client", lambda *_: client)
        application = Application(cluster, tmp_path, **options)
        request.addfinalizer(application.close)
        return application

    return make


@pytest.mark.parametrize("pool", ["prefork", "solo", pytest.param("threads", marks=pytest.mark.long)])
def test_workflows_and_remote_control(node, make_application, pool):
    application = make_application(node, max_attempts=2)
    tasks, worker = application.tasks, application.start_worker(pool)
    square = tasks.square
    assert (square.s(2, failures=2) | square.s()).delay().get(SECONDS) == 16
    assert chord(map(square.s, range(4)), tasks.total.s()).delay().get(SECONDS) == 14
    with pytest.raises(EncodeError, match="cannot store the result"):
        tasks.large.delay().get(SECONDS)

    [reply] = application.control.inspect(timeout=SECONDS, limit=1).registered().values()
    assert "square" in reply
    revoked = square.apply_async([7], queue="other")
    revoked.revoke()
    application.control.add_consumer("other")
    assert square.apply_async([8], queue="other").get(SECONDS) == 64
    with pytest.raises(TaskRevokedError):
        revoked.get(SECONDS)

    worker.terminate()
    assert worker.wait(SECONDS) == 0
    assert 7 not in application.starts
    assert [entry.key for entry in application.client.range("bindings/") if entry.lease] == []
    assert application.client.range("queues/") == application.client.range("chords/") == []


def test_a_stop_finishes_long_tasks_once_and_releases_the_prefetched_ones(node, make_application):
    application = make_application(node, ttl=2)
    results = [application.tasks.square.delay(number, gate="open") for number in range(5)]
    worker = application.start_worker()
    eventually("all are claimed", lambda: application.queue.counts().claimed == 5, SECONDS)
    eventually("two run", lambda: len(application.starts) == 2, SECONDS)
    worker.terminate()
    time.sleep(2.5)
    (application.folder / "open").touch()
    assert worker.wait(SECONDS) == 0
    assert [result.ready() for result in results].count(True) == len(application.starts) == 2
    assert [application.queue.take(timeout=0).attempts for _ in range(3)] == [1, 1, 1]
    assert application.queue.size() == 3


@pytest.mark.parametrize(
    ("pool", "whole_worker", "options"),
    [
        ("threads", True, {"ttl": 1, "max_attempts": 2}),
        pytest.param("prefork", False, {"max_attempts": 2}, marks=pytest.mark.long),
        pytest.param("prefork", True, {}, marks=pytest.mark.long),
    ],
)
@pytest.mark.timeout(400)
def test_a_task_that_kills_its_worker_is_the_only_dead_letter(node, make_application, pool, whole_worker, options):
    application = make_application(node, **options)
    tasks = application.tasks
    running = tasks.square.delay(1, gate="open")
    later = tasks.square.apply_async([2], countdown=3600)
    worker = application.start_worker(pool)
    application.wait_for_start(1)
    culprit = (tasks.crash.s(whole_worker) | tasks.square.s()).delay()
    others = group(map(tasks.square.s, range(3, 9))).delay()

    def has_failed():
        nonlocal worker
        if worker.poll() is not None:
            worker = application.start_worker(pool)
        if len(application.processes) > 1 or not whole_worker:
            (application.folder / "open").touch()
        return culprit.ready()

    eventually("the caller learns of the dead letter", has_failed, 300)
    with pytest.raises(zraft.JobFailed, match="dead letter"):
        culprit.get()
    assert (running.get(SECONDS), others.get(SECONDS)) == (1, [number**2 for number in range(3, 9)])
    assert (application.queue.counts().dead, later.state) == (1, "PENDING")


@pytest.mark.parametrize("pool", ["prefork", "solo", pytest.param("threads", marks=pytest.mark.long)])
def test_a_worker_drains_a_full_queue_and_keeps_every_workflow_as_a_dead_letter(node, make_application, pool):
    application = make_application(node)
    tasks, queue, prefix = application.tasks, application.queue, os.environ["ZRAFT_PREFIX"]
    square = tasks.square
    square.apply_async([0], expires=0.001)
    square.delay(1)
    square.delay("not a number")
    failing = chord([square.s("not a number")], tasks.total.s()).delay()
    workflows = [square.s(2) | square.s(), square.s(3, failures=1), chord(map(square.s, [5, 6]), tasks.total.s())]
    results = [each.delay() for each in workflows]
    with node.client() as admin:
        admin.set_quota(prefix, 1)
        worker = application.start_worker(pool)
        eventually("the queue is empty", lambda: queue.size() == 0, SECONDS)
        assert (worker.poll(), queue.counts().dead) == (None, 5)
        admin.remove_quota(prefix)
    while dead := queue.dead_letters.take(timeout=0):
        with dead:
            queue.put(dead.value)
    assert [each.get(SECONDS) for each in results] == [16, 9, 61]
    with pytest.raises(Exception, match="can't multiply"):
        failing.get(SECONDS)


def test_what_does_not_fit_is_an_error_unless_the_task_can_be_requeued(node, make_application):
    app = make_application(node).tasks.app

    @app.task(shared=False)
    def parent():
        app.send_task("child", ["x" * 30_000])

    with node.client() as admin:
        admin.set_quota(os.environ["ZRAFT_PREFIX"], 20_000)
    with pytest.raises(zraft.QuotaExceeded):
        parent.apply().get()
    app.backend.mark_as_done("a", "x" * 30_000)
    with pytest.raises(zraft.ResultLost, match="quota"):
        app.AsyncResult("a").get(SECONDS)


@pytest.mark.long
def test_beat_sends_tasks_and_a_new_worker_learns_what_is_revoked(node, make_application):
    application = make_application(node)
    application.start_worker("solo")
    application.start("beat")
    application.wait_for_start(-1)
    application.control.revoke("unwanted")
    application.start("worker", "--pool=solo", "--hostname=second")

    def both_know():
        replies = application.control.broadcast("revoked", reply=True, limit=2)
        return [revoked for reply in replies for revoked in reply.values()] == [["unwanted"]] * 2

    eventually("both workers know", both_know, SECONDS)


@pytest.mark.parametrize(
    ("count", "outage", "options"), [(40, 2, {"ttl": 2}), pytest.param(500, 25, {}, marks=pytest.mark.long)]
)
@pytest.mark.timeout(400)
def test_every_result_arrives_through_deploys_kills_and_outages(tmp_path, make_application, count, outage, options):
    with Cluster(3, auth=True) as cluster:
        application = make_application(secured(cluster), **options)
        tasks, step = application.tasks, count // 5
        squares = [tasks.square.s(number, gate=f"gate{number // step}") for number in range(count)]
        result = chord(squares, tasks.total.s()).delay()

        def run_until(stage):
            """Let one stage pass, so that the next fault hits running and prefetched tasks."""
            (tmp_path / f"gate{stage - 1}").touch()
            eventually("the next stage starts", lambda: max(application.starts, default=0) >= stage * step, SECONDS)

        old = application.start_worker()
        run_until(1)
        old.terminate()
        new = application.start_worker()
        run_until(2)
        application.kill(new)
        last = application.start_worker()
        run_until(3)
        cluster.kill_node(cluster.leader())
        run_until(4)
        for each in cluster.running:
            each.kill()
        (tmp_path / "gate4").touch()
        time.sleep(outage)
        for name in cluster.nodes:
            cluster.restart_node(name)
        cluster.leader()

        assert result.get(SECONDS) == sum(number**2 for number in range(count))
        assert result.parent.get(SECONDS) == [number**2 for number in range(count)]
        assert (old.wait(SECONDS), last.poll(), application.queue.counts().dead) == (0, None, 0)
