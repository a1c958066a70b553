"""Django's tasks on zraft, and on django-tasks-db with PostgreSQL. Both keep their default durability.

The peer's worker runs one task at a time, so it gets a process for each of zraft's children. It keeps its default
polling interval of 1 s.
"""

import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

PEER = "django-tasks-db on PostgreSQL"
CONCURRENCY = 2

SETTINGS = """
import json, os
globals().update(json.loads(os.environ["LOAD_SETTINGS"]), SECRET_KEY="benchmark")
"""

TASKS = """
import os, time
from django.tasks import task

@task
def stamp(gate="."):
    with open("starts", "a") as starts:
        starts.write(f"{time.time()}\\n")
    while not os.path.exists(gate):
        time.sleep(0.005)
"""

PRODUCER = """
import json, statistics, sys, time
from pathlib import Path
import django

django.setup()
from load import stamp

def wait_for(count):
    deadline = time.monotonic() + 120
    while len(starts := Path("starts").read_text().split()) < count:
        assert time.monotonic() < deadline, f"only {len(starts)} of {count} tasks have started"
        time.sleep(0.02)
    return sorted(map(float, starts))

tasks, concurrency = map(int, sys.argv[1:])
for _ in range(concurrency):  # these hold all workers, so that a backlog forms, and their start is not measured
    stamp.enqueue("open")
wait_for(concurrency)
began = time.time()
for _ in range(tasks):
    stamp.enqueue()
enqueued = time.time()
Path("open").touch()
count = concurrency + tasks
drained = wait_for(count)[-1]

delays = []
for pause in (0.1, 0.3, 0.4, 0.5, 0.6, 0.7, 0.9):  # around the middle of the peer's polling interval, to be fair to it
    time.sleep(pause)
    sent = time.time()
    stamp.enqueue()
    delays.append(wait_for(count := count + 1)[-1] - sent)
rates = {"tasks_per_s": tasks / (drained - enqueued), "enqueue_per_s": tasks / (enqueued - began)}
print(json.dumps(rates | {"delay_ms": 1000 * statistics.median(delays)}))
"""


@contextmanager
def peer() -> Iterator[int]:
    """Start PostgreSQL, and yield its port."""
    with tempfile.TemporaryDirectory() as folder, socket.socket() as probe:
        user = "nobody" if os.geteuid() == 0 else None  # it refuses to run as root
        if user:
            shutil.chown(folder, user)
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
        probe.close()
        options = {"user": user, "cwd": folder, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        subprocess.run(["initdb", "-D", "data", "-U", "postgres", "-A", "trust", "--no-sync"], check=True, **options)
        address = ["-h", "127.0.0.1", "-p", str(port)]
        with subprocess.Popen(["postgres", "-D", "data", "-k", folder, *address], **options) as server:
            try:
                while subprocess.run(["pg_isready", "-q", "-U", "postgres", *address]).returncode:
                    if server.poll() is not None:
                        raise RuntimeError(f"postgres has exited with status {server.returncode}")
                    time.sleep(0.1)
                yield port
            finally:
                server.send_signal(signal.SIGINT)


def measure(kind: str, address: str | int, tasks: int) -> dict[str, float]:
    """Return `tasks_per_s`, `enqueue_per_s` and `delay_ms` for "zraft" at its endpoints, or the "peer" at its port."""
    name = f"load_{secrets.token_hex(4)}"
    if kind == "zraft":
        app = "zraft.integrations.django"
        backend = {"BACKEND": f"{app}.Backend", "OPTIONS": {"endpoints": address, "prefix": f"{name}/"}}
        settings = {"INSTALLED_APPS": [app], "TASKS": {"default": backend}}
        workers = [["zraft_worker", f"--concurrency={CONCURRENCY}"]]
    else:
        subprocess.run(["createdb", "-h", "127.0.0.1", "-p", str(address), "-U", "postgres", name], check=True)
        database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": address, "NAME": name}
        database |= {"USER": "postgres", "CONN_MAX_AGE": None}  # by default, it would connect for each task
        settings = {"INSTALLED_APPS": ["django_tasks_db"], "DATABASES": {"default": database}}
        settings["TASKS"] = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
        workers = [["db_worker", "--no-startup-delay"]] * CONCURRENCY
    with tempfile.TemporaryDirectory() as folder, ExitStack() as running:
        for file, text in {"settings.py": SETTINGS, "load.py": TASKS, "starts": ""}.items():
            Path(folder, file).write_text(text)
        environment = os.environ | {"DJANGO_SETTINGS_MODULE": "settings", "LOAD_SETTINGS": json.dumps(settings)}
        options = {"cwd": folder, "env": environment}
        manage = [sys.executable, "-m", "django"]
        if kind != "zraft":
            subprocess.run([*manage, "migrate", "-v0"], check=True, **options)
        for arguments in workers:
            worker = running.enter_context(subprocess.Popen([*manage, *arguments, "-v0"], **options))
            running.callback(worker.kill)
        producer = [sys.executable, "-c", PRODUCER, str(tasks), str(CONCURRENCY)]
        return json.loads(subprocess.check_output(producer, **options))
