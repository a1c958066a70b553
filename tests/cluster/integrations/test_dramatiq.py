"""`ZraftBroker` with Dramatiq's own worker command, and credentials that are restricted to a prefix."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

import dramatiq
import pytest

import zraft
from zraft.auth import directory
from zraft.integrations.dramatiq import ZraftBroker, ZraftResults
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role
from zraft.recipes import Queue
from zraft.testing import Cluster

SECONDS = 120

TASKS = """
import os, signal, time
from pathlib import Path

import dramatiq
from dramatiq.results import Results
from zraft.integrations.dramatiq import ZraftBroker, ZraftResults

broker = ZraftBroker({options})
broker.add_middleware(Results(backend=ZraftResults(), store_results=True))
dramatiq.set_broker(broker)

def wait_for(gate):
    while not Path(gate).exists():
        time.sleep(0.02)

@dramatiq.actor(max_retries=0)
def square(number, gate):
    with open("starts", "a") as starts:
        starts.write(f"{{number}}\\n")
    wait_for(gate)
    return number * number

@dramatiq.actor
def crash():
    Path("crashing").touch()
    wait_for("go")
    os.killpg(0, signal.SIGKILL)
"""


class Application:
    """Sends messages, and runs their workers, each in its own process group."""

    def __init__(self, cluster, folder, credentials):
        self.cluster, self.folder, self.workers = cluster, folder, []
        settings = {"ZRAFT_ENDPOINTS": ",".join(cluster.endpoints), "ZRAFT_CREDENTIALS": str(credentials)}
        self.environment = {**os.environ, **settings, "ZRAFT_PREFIX": "shop/"}
        self.root = zraft.Client(cluster.endpoints, SECONDS, credentials)
        self.client = self.root.namespace("shop/")
        self.broker, self.results = ZraftBroker(self.client), ZraftResults(self.client)
        self.queue = Queue(self.client, "dramatiq/default")
        (folder / "starts").touch()

    def send(self, actor, *args):
        return self.broker.enqueue(dramatiq.Message("default", actor, args, {}, {}))

    def start_worker(self, options=""):
        (self.folder / "tasks.py").write_text(TASKS.format(options=options))
        command = [sys.executable, "-m", "dramatiq", "tasks", "--processes=1", "--threads=4", "--log-file=log", "-v"]
        self.workers.append(subprocess.Popen(command, cwd=self.folder, env=self.environment, start_new_session=True))
        return self.workers[-1]

    def open(self, gate):
        (self.folder / gate).touch()

    def starts(self):
        return sorted(map(int, (self.folder / "starts").read_text().split()))

    def wait_for_starts(self, count):
        eventually(f"{count} messages have started", lambda: len(self.starts()) >= count, SECONDS)

    def check_results(self, messages):
        self.broker.join("default", timeout=SECONDS * 1000)
        results = [message.get_result(backend=self.results) for message in messages]
        assert results == [number**2 for number in range(len(messages))]


def kill(worker):
    """Kill the command together with its child processes."""
    if worker.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


@pytest.fixture
def app(request, tmp_path):
    with Cluster(request.param, tmp_path / "cluster", auth=True) as cluster:
        credentials = directory.add(cluster.folder / "keys", "shop", Role.WRITE, [b"shop/"])
        cluster.start()
        app = Application(cluster, tmp_path, credentials)
        try:
            yield app
        finally:
            for worker in app.workers:
                kill(worker)
            app.root.close()
        assert not cluster.complaints()


@pytest.mark.parametrize("app", [3], indirect=True)
@pytest.mark.parametrize(
    "count, outage_seconds, options", [(50, 0, "ttl=4"), pytest.param(500, 25, "", marks=pytest.mark.long)]
)
def test_every_result_arrives_through_a_deploy_a_kill_a_leader_kill_and_an_outage(app, count, outage_seconds, options):
    """Each fault hits while all threads of the worker wait at a gate."""
    batch = count // 5
    messages = []

    def reach(gate):
        numbers = range(len(messages), len(messages) + batch)
        messages.extend(app.send("square", number, gate) for number in numbers)
        eventually(f"it is at {gate}", lambda: len(set(app.starts()) & set(numbers)) >= 4, SECONDS)

    old = app.start_worker(options)
    reach(".")  # which is open
    reach("deploy")
    old.terminate()
    victim = app.start_worker(options)
    eventually("it is stopping", lambda: "Stopping workers" in (app.folder / "log").read_text(), SECONDS)
    app.open("deploy")
    assert old.wait(SECONDS) == 0
    app.check_results(messages)
    assert app.starts() == list(range(len(messages)))

    reach("kill")
    kill(victim)
    app.open("kill")
    survivor = app.start_worker(options)

    reach("leader")
    app.cluster.kill_node(app.cluster.leader())
    app.open("leader")

    reach("outage")
    for node in app.cluster.running:
        app.cluster.kill_node(node)
    app.open("outage")
    time.sleep(outage_seconds)
    for name in app.cluster.nodes:
        app.cluster.restart_node(name)

    app.check_results(messages)
    assert len(messages) == count and survivor.poll() is None and app.queue.dead_letters.size() == 0


@pytest.mark.parametrize("app", [1], indirect=True)
@pytest.mark.parametrize("attempts, options", [(3, "max_attempts=3"), pytest.param(5, "", marks=pytest.mark.long)])
def test_a_message_that_kills_its_worker_becomes_a_dead_letter_alone(app, attempts, options):
    """The others wait at a gate until their last attempt, so each of the earlier crashes hits them too."""
    app.send("crash")
    messages = [app.send("square", number, "alone") for number in range(3)]
    for attempt in range(1, attempts):
        worker = app.start_worker(options)
        app.wait_for_starts(3 * attempt)
        eventually("all four are running", (app.folder / "crashing").exists, SECONDS)
        app.open("go")
        assert worker.wait(SECONDS) == -signal.SIGKILL
        for name in "go", "crashing":
            (app.folder / name).unlink()
        expire_claims(app)

    earlier = len(app.starts())
    app.open("go")
    worker = app.start_worker(options)
    eventually("one has started", lambda: len(app.starts()) > earlier or worker.poll() is not None, SECONDS)
    app.open("alone")
    assert worker.wait(SECONDS) == -signal.SIGKILL
    expire_claims(app)
    app.start_worker(options)
    app.check_results(messages)
    with app.queue.dead_letters.take(0) as job:
        assert b'"crash"' in job.value and app.queue.dead_letters.size() == 1


def expire_claims(app):
    """Save the wait for the default `ttl`."""
    for claim in app.client.range("dramatiq/default/claims/"):
        app.client.delete(claim.key)
