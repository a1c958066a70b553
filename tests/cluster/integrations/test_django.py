"""`manage.py zraft_worker` and the outbox example, in a real project with restricted credentials."""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.missing_packages import needs
from zraft.auth import directory
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role
from zraft.recipes import Queue
from zraft.testing import Cluster

ROOT = Path(__file__).parents[3]
SECONDS = 120

SETTINGS = """
import json, os
SECRET_KEY = "test"
INSTALLED_APPS = ["zraft.integrations.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
OPTIONS = json.loads(os.environ["OPTIONS"])
TASKS = {"default": {"BACKEND": "zraft.integrations.django.Backend", "QUEUES": ["default", "mail"], "OPTIONS": OPTIONS}}
"""

TASKS = """
import os, signal, time
from pathlib import Path
from django.db import connection
from django.tasks import task

def note(text):
    with open("starts", "a") as starts:
        starts.write(f"{text}\\n")

@task
def square(number):
    note(number)
    while number >= int(Path("gate").read_text()):
        time.sleep(0.02)
    return number * number

@task
def crash(whole_worker):
    note("crash")
    os.kill(os.getppid() if whole_worker else os.getpid(), signal.SIGKILL)
    time.sleep(600)

@task(queue_name="mail")
def welcome(name):
    connection.cursor().execute("SELECT 1")
    note(name)
    connection.connection.close()  # as a restart of the database does

@task
def tick():
    note("tick")
"""


class Project:
    def __init__(self, cluster, folder, stack):
        needs("django", "cronsim")
        self.folder, self._stack = folder, stack
        self.options = {}
        outbox = (ROOT / "examples/queues/django_outbox.py").read_text("utf-8")
        files = {"settings.py": SETTINGS, "shop/tasks.py": TASKS, "shop/outbox.py": outbox, "gate": "1000"}
        files |= {"shop/__init__.py": "", "shop/models.py": "from shop import outbox", "starts": ""}
        (folder / "shop").mkdir()
        for name, text in files.items():
            (folder / name).write_text(text)
        self._environment = os.environ | {
            "ZRAFT_ENDPOINTS": ",".join(cluster.endpoints),
            "DJANGO_SETTINGS_MODULE": "settings",
            "ZRAFT_CREDENTIALS": str(cluster.folder / "keys/shop.key"),
            "ZRAFT_PREFIX": f"shop/{folder.name}/",
        }
        client = stack.enter_context(cluster.client(timeout=SECONDS))
        self.queue = Queue(client, f"shop/{folder.name}/django/default.default")

    def _command(self, *arguments):
        environment = self._environment | {"OPTIONS": json.dumps(self.options)}
        return {"args": [sys.executable, "-m", "django", *arguments], "cwd": self.folder, "env": environment}

    def manage(self, *arguments):
        done = subprocess.run(**self._command(*arguments), capture_output=True, text=True, timeout=SECONDS)
        assert done.returncode == 0, done.stderr
        return done

    def shell(self, code):
        """Run code, and return the JSON that it prints."""
        imports = "import json; from shop.tasks import *; from django.tasks import default_task_backend as backend\n"
        return json.loads(self.manage("shell", "--no-imports", "-c", imports + code).stdout or "null")

    def outcomes(self, ids):
        outcome = "r.return_value if r.status == 'SUCCESSFUL' else [r.status, r.errors[-1].traceback]"
        return self.shell(f"print(json.dumps([{outcome} for r in map(backend.get_result, {ids})]))")

    def start_worker(self, *arguments):
        with open(self.folder / "log", "a") as log:
            worker = self._stack.enter_context(
                subprocess.Popen(**self._command("zraft_worker", *arguments), stderr=log)
            )
        self._stack.callback(worker.kill)
        return worker

    def wait_for_log(self, text, count=1):
        eventually(f"the log has {text!r}", lambda: (self.folder / "log").read_text().count(text) >= count, SECONDS)

    def starts(self):
        return (self.folder / "starts").read_text().split()

    def open_gate(self, below):
        """Let the squares below this number finish."""
        (self.folder / "next").write_text(str(below))
        os.replace(self.folder / "next", self.folder / "gate")

    def run_until(self, number):
        """Wait until the workers are in the middle of the square of this number."""
        self.open_gate(number)
        eventually(f"task {number} has started", lambda: str(number) in self.starts(), SECONDS)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(3, tmp_path_factory.mktemp("cluster"), auth=True) as cluster:
        directory.add(cluster.folder / "keys", "shop", Role.WRITE, [b"shop/"], [])
        cluster.start()
        yield cluster


@pytest.fixture
def project(cluster, tmp_path):
    with ExitStack() as stack:
        yield Project(cluster, tmp_path, stack)


@pytest.mark.parametrize(
    ("count", "options", "outage"), [(40, {"ttl": 2}, 0), pytest.param(500, {}, 25, marks=pytest.mark.long)]
)
def test_every_result_arrives_through_a_deploy_a_kill_and_an_outage(cluster, project, count, options, outage):
    project.options = options
    ids = project.shell(f"print(json.dumps([square.enqueue(number).id for number in range({count})]))")
    step = count // 5
    project.open_gate(step)
    worker = project.start_worker("--concurrency=2")
    project.run_until(step)
    worker.terminate()
    project.wait_for_log("stopping")
    project.open_gate(step + 2)
    assert worker.wait(SECONDS) == 0
    assert len(project.starts()) == len(set(project.starts())) == count - project.queue.size()

    worker = project.start_worker("--concurrency=2")
    project.run_until(2 * step)
    worker.kill()

    worker = project.start_worker("--concurrency=2", "--batch")
    project.run_until(3 * step)
    cluster.kill_node(leader := cluster.wait_for_leader())
    project.run_until(4 * step)
    cluster.restart_node(leader)

    for node in cluster.nodes:
        cluster.kill_node(node)
    project.open_gate(count)
    time.sleep(outage)
    cluster.heal()
    assert worker.wait(SECONDS) == 0
    assert project.outcomes(ids) == [number * number for number in range(count)]


@pytest.mark.long
@pytest.mark.parametrize("whole_worker", [False, True])
def test_a_task_that_kills_its_worker_fails_alone(project, whole_worker):
    """If the whole worker dies, the other task is running at the first four crashes."""
    project.open_gate(3 if whole_worker else 4)
    tasks = f"[square.enqueue(3), crash.enqueue({whole_worker})]"
    ids = project.shell(f"print(json.dumps([result.id for result in {tasks}]))")
    for _ in range(4 if whole_worker else 0):
        assert project.start_worker("--concurrency=2").wait(SECONDS) < 0
    project.open_gate(4)
    while project.start_worker("--concurrency=2", "--batch").wait(SECONDS) < 0:
        assert whole_worker
    square, (status, _) = project.outcomes(ids)
    assert (square, status, project.starts().count("crash"), project.queue.counts().dead) == (9, "FAILED", 5, 1)


@pytest.mark.long
def test_a_task_that_hangs_is_killed_and_fails(project):
    ids = project.shell("print(json.dumps([square.enqueue(1000).id]))")
    project.manage("zraft_worker", "--batch", "--timeout=1")
    [(status, error)] = project.outcomes(ids)
    assert status == "FAILED" and "TimeoutError" in error


def test_a_forked_producer_enqueues(project):
    project.shell("""
tick.enqueue()
if not (child := os.fork()):
    os._exit(tick.get_result(tick.enqueue().id).status != "READY")
assert os.waitpid(child, 0)[1] == 0
tick.enqueue()
""")
    assert project.queue.size() == 3


SIGN_UP = """
from contextlib import suppress
from unittest import mock
from django.core.management import call_command
from django.db import transaction
import zraft
from shop import outbox

call_command("migrate", run_syncdb=True, verbosity=0)
with transaction.atomic():
    outbox.enqueue(welcome, "committed")
with suppress(KeyError), transaction.atomic():
    outbox.enqueue(welcome, "rolled-back")
    raise KeyError
with mock.patch("zraft.recipes.Queue.put", side_effect=zraft.Unavailable("no leader")), transaction.atomic():
    outbox.PendingTask.objects.create(path="shop.tasks.removed", args=[], kwargs={})
    outbox.enqueue(welcome, "outage")
with mock.patch("shop.outbox.PendingTask.delete"), transaction.atomic():  # the process dies after it has enqueued
    outbox.enqueue(welcome, "crash")
outbox.relay.enqueue()
"""

DEFER = """
from datetime import UTC, datetime
from django.core.management import call_command
from shop import outbox

call_command("migrate", run_syncdb=True, verbosity=0)
outbox.enqueue(welcome.using(run_after=datetime(2100, 1, 1, tzinfo=UTC), queue_name="default"), "later")
"""


def test_the_outbox_runs_each_committed_task_once_although_database_connections_break(project):
    project.shell(SIGN_UP)
    log = project.manage("zraft_worker", "--batch").stderr
    assert sorted(project.starts()) == ["committed", "crash", "outage"]
    assert log.count("state=SUCCESSFUL") == 4 and "state=FAILED" not in log


def test_the_outbox_keeps_the_options_of_using(project):
    project.shell(DEFER)
    counts = project.queue.counts()
    assert (counts.waiting, counts.delayed) == (0, 1)


def test_three_workers_run_a_schedule_once_for_each_period(project):
    project.options = {"schedule": {"shop.tasks.tick": "* * * * * *"}}
    workers = [project.start_worker() for _ in range(3)]
    project.wait_for_log("starting to work", 3)
    before = len(project.starts())
    eventually("two more periods have run", lambda: len(project.starts()) >= before + 2, SECONDS)
    for worker in workers:
        worker.terminate()
    assert [worker.wait(SECONDS) for worker in workers] == [0, 0, 0]
    # Each period has one marker, so a task beyond these would be a duplicate.
    assert len(project.starts()) + project.queue.size() == project.queue.purge("once")
