"""The Dramatiq broker of examples/queues/, with Dramatiq's own worker command."""

import os
import runpy
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode, Store
from zraft.local.cluster import eventually
from zraft.statemachine import quota

EXAMPLE = Path(__file__).parents[2] / "examples/queues/dramatiq_broker.py"
SECONDS = 120

TASKS = """
import os, time
from pathlib import Path

import dramatiq, zraft
from dramatiq.results import Results
from dramatiq_broker import ZraftBroker, ZraftResults

FOLDER = Path(__file__).parent
root = zraft.Client(timeout=float(os.environ["CLIENT_TIMEOUT"]))
client = root.namespace(FOLDER.name + "/")
broker = ZraftBroker(client, ttl=float(os.environ["CLAIM_TTL"]))
results = ZraftResults(client)
broker.add_middleware(Results(backend=results, store_results=True))

@dramatiq.actor(broker=broker, max_retries=2, min_backoff=10, max_backoff=20)
def square(number, failures=0, gate=""):
    with open(FOLDER / "starts", "a") as starts:
        starts.write(f"{number}\\n")
    while not (FOLDER / gate).exists():
        time.sleep(0.02)
    if (FOLDER / "starts").read_text().split().count(str(number)) <= failures:
        raise ValueError(f"no luck with {number}")
    return number * number

@dramatiq.actor(broker=broker, max_retries=0)
def send_and_continue(number):
    try:
        square.send(number)
    except zraft.QuotaExceeded:
        square(number, gate="open")

@dramatiq.actor(broker=broker)
def callback(message, outcome):
    square(-message["args"][0])
"""


class Application:
    """The tasks in this process, which sends them, and their workers."""

    def __init__(self, cluster, folder, monkeypatch):
        self.folder, self.environment, self.workers = folder, cluster.environment, []
        shutil.copy(EXAMPLE, folder)
        (folder / "tasks.py").write_text(TASKS)
        (folder / "starts").touch()
        monkeypatch.setitem(sys.modules, "dramatiq_broker", SimpleNamespace(**runpy.run_path(str(EXAMPLE))))
        for name, value in {"ZRAFT_ENDPOINTS": ",".join(cluster.endpoints), **self._settings(30, 60)}.items():
            monkeypatch.setenv(name, value)
        self.tasks = SimpleNamespace(**runpy.run_path(str(folder / "tasks.py")))
        self.square, self.queue = self.tasks.square, self.tasks.broker.queues["default"]

    def _settings(self, timeout, ttl):
        return {"CLIENT_TIMEOUT": str(timeout), "CLAIM_TTL": str(ttl)}

    def start_worker(self, timeout=30, ttl=60):
        command = [
            sys.executable,
            "-m",
            "dramatiq",
            "tasks:broker",
            "--processes=1",
            "--threads=2",
            "--log-file=log",
            "-v",
        ]
        environment = {**self.environment, **self._settings(timeout, ttl)}
        self.workers.append(subprocess.Popen(command, cwd=self.folder, env=environment, start_new_session=True))
        return self.workers[-1]

    def run_pipeline(self, *messages):
        self.tasks.dramatiq.pipeline(messages, broker=self.tasks.broker).run()

    def fill_quota(self):
        self.tasks.root.set_quota(f"{self.folder.name}/", 1)

    def starts(self):
        return sorted(map(int, (self.folder / "starts").read_text().split()))

    def wait_for_starts(self, count):
        eventually(f"{count} tasks have started", lambda: len(self.starts()) >= count, SECONDS)

    def wait_for_log(self, text):
        eventually(f"a worker logs {text!r}", lambda: text in (self.folder / "log").read_text(), SECONDS)

    def result(self, message):
        return message.get_result(backend=self.tasks.results, block=True, timeout=SECONDS * 1000)

    def join(self):
        self.tasks.broker.join("default", timeout=SECONDS * 1000)


def kill(worker):
    """Kill the command together with its child processes."""
    if worker.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


@pytest.fixture
def app(cluster, tmp_path, monkeypatch):
    app = Application(cluster, tmp_path, monkeypatch)
    yield app
    for worker in app.workers:
        kill(worker)
    app.tasks.root.close()


def test_every_result_arrives_through_a_kill_of_a_worker_and_of_the_leader(app, cluster):
    messages = [app.square.send(number, gate="" if number < 10 else "open") for number in range(60)]
    victim = app.start_worker(ttl=5)
    app.wait_for_starts(12)  # both threads are at the gate
    app.start_worker(ttl=5)
    app.wait_for_starts(14)
    kill(victim)
    leader = cluster.leader()
    cluster.kill_node(leader)
    (app.folder / "open").touch()
    assert [app.result(message) for message in messages] == [number**2 for number in range(60)]
    app.join()
    assert app.starts().count(10) >= 2 and app.queue.dead_letters.size() == 0
    assert len({entry.lease for entry in app.tasks.results.client.range("")}) < 20
    cluster.restart_node(leader)


@pytest.mark.long
def test_a_result_and_a_retry_outlast_an_outage(app, cluster):
    messages = [app.square.send(3, gate="open"), app.square.send(4, failures=1, gate="open")]
    app.start_worker(timeout=1)
    app.wait_for_starts(2)
    for node in (nodes := cluster.running):
        cluster.kill_node(node)
    (app.folder / "open").touch()
    app.wait_for_log("transact")
    app.wait_for_log("grant lease")
    for node in nodes:
        cluster.restart_node(node)
    assert [app.result(message) for message in messages] == [9, 16]


def test_a_consumer_waits_while_a_quota_rejects_its_claims(monkeypatch):
    """After an exception, Dramatiq would close the consumer, and with it the claims of the tasks that are running."""
    from dramatiq import Message

    store = Store()
    store.machine.set_quota(10**6)
    with FakeNode(store) as node, zraft.Client([node.endpoint], timeout=SECONDS) as client:
        broker = runpy.run_path(str(EXAMPLE))["ZraftBroker"](client, middleware=[], ttl=SECONDS)
        for number in range(2):
            broker.enqueue(Message("default", "square", (number,), {}, {}))
        consumer = broker.consume("default", prefetch=2, timeout=100)
        running = next(filter(None, consumer))
        monkeypatch.setattr(quota, "MAX_LEASES", 0)
        monkeypatch.setattr(quota, "RESERVE_LEASES", 1)
        assert next(consumer) is None
        consumer.ack(running)
        assert next(filter(None, consumer)).args == (1,)
        consumer.close()


def test_a_backlog_that_fills_its_quota_drains(app):
    """Neither a retry nor a result fits, and no space is freed until a message is acknowledged."""
    app.square.send(0, failures=1)
    for number in range(1, 4):
        app.square.send(number)
    app.fill_quota()
    app.start_worker()
    app.join()
    assert app.starts() == [0, 0, 1, 2, 3] and app.queue.dead_letters.size() == 0
    app.wait_for_log("a result is lost")


@pytest.mark.long
def test_max_retries_applies_at_a_full_quota(app):
    for number in range(3):
        app.square.send(number, failures=1000)
    app.fill_quota()
    app.start_worker()
    eventually("it drains or overruns", lambda: not app.queue.size() or len(app.starts()) > 9, SECONDS)
    assert app.starts() == sorted([0, 1, 2] * 3) and app.queue.dead_letters.size() == 3


def test_pipelines_finish_at_a_full_quota(app):
    for number in (2, 3, 5):
        app.run_pipeline(app.square.message(number), app.square.message())
    app.fill_quota()
    app.start_worker()
    eventually("it drains or overruns", lambda: not app.queue.size() or len(app.starts()) > 6, SECONDS)
    assert app.starts() == [2, 3, 4, 5, 9, 25] and app.queue.dead_letters.size() == 0


def test_an_actor_keeps_its_message_when_its_own_send_exceeds_the_quota(app):
    app.tasks.send_and_continue.send(7)
    app.fill_quota()
    app.start_worker()
    app.wait_for_starts(1)
    assert app.queue.take(0.5) is None and app.starts() == [7]
    (app.folder / "open").touch()
    app.join()
    assert app.starts() == [7] and app.queue.dead_letters.size() == 0


def test_a_message_whose_successor_never_fits_becomes_a_dead_letter(app):
    """The callback is slightly larger than its message, so it would fit into the reserve that claims need."""
    app.square.send_with_options(args=[2], on_success="callback")
    app.fill_quota()
    app.start_worker()
    eventually("it drains or overruns", lambda: not app.queue.size() or len(app.starts()) > 3, SECONDS)
    assert app.starts() == [2, 2, 2] and app.queue.dead_letters.size() == 1


@pytest.mark.long
def test_callbacks_accompany_pipelines_retries_and_dead_letters(app):
    app.run_pipeline(app.square.message_with_options(args=(2,), on_success="callback"), app.square.message())
    app.square.send_with_options(args=[3, 1000], on_failure="callback")
    app.start_worker()
    app.join()
    assert app.starts() == [-3, -3, -3, -2, 2, 3, 3, 3, 4] and app.queue.dead_letters.size() == 1


def test_delays_retries_and_dead_letters(app):
    from dramatiq.results import ResultFailure

    app.queue.put("not a message")
    lucky, doomed = app.square.send(2, failures=2), app.square.send(3, failures=3)
    app.square.send_with_options(args=[4], delay=3_600_000)
    app.start_worker()
    assert app.result(lucky) == 4
    with pytest.raises(ResultFailure, match="no luck with 3"):
        app.result(doomed)
    sent_at = time.monotonic()
    assert app.result(app.square.send_with_options(args=[5], delay=1500)) == 25
    assert time.monotonic() - sent_at >= 1.5
    assert app.starts() == [2, 2, 2, 3, 3, 3, 5]
    with app.queue.dead_letters.take(SECONDS) as job:
        assert job.value == b"not a message" and "decode" in job.error
    job = app.queue.dead_letters.take(SECONDS)
    assert job.error == "ValueError: no luck with 3" and job.release()
    app.tasks.broker.flush_all()
    app.join()
    assert app.queue.dead_letters.size() == 0


def test_sigterm_finishes_running_tasks_and_returns_prefetched_ones(app):
    messages = [app.square.send(number, gate="open") for number in range(6)]
    worker = app.start_worker()
    app.wait_for_starts(2)
    eventually("it has prefetched two more", lambda: app.queue.counts().claimed == 4, SECONDS)
    worker.terminate()
    app.wait_for_log("Stopping workers")
    (app.folder / "open").touch()
    assert worker.wait(SECONDS) == 0
    started = app.starts()  # more than two if the worker stalled just after that line
    assert [app.result(messages[number]) for number in started] == [number**2 for number in started]
    assert [job.attempts for job in iter(lambda: app.queue.take(0), None)] == [1] * (6 - len(started))
    app.queue.close()
