"""The systemd worker and the recipes of docs/guides/queues.md and examples/queues/."""

import asyncio
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from zraft import LockLost
from zraft.local.cluster import eventually
from zraft.recipes import Queue

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/guides/queues.md").read_text("utf-8")
BLOCKS = re.findall(r"^```\w+\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
EXAMPLES = ROOT / "examples/queues"
WORKER = (EXAMPLES / "report_worker.py").read_text("utf-8")
UNIT = (EXAMPLES / "reports.service").read_text("utf-8")

MAKE_REPORT = """#!/bin/sh
touch "started-$1"
if [ "$1" = slow ]; then exec sleep 40; fi
while [ ! -e stopping ]; do sleep 0.05; done
sleep 0.3
touch "done-$1"
"""


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_accepts_the_unit(tmp_path):
    (unit := tmp_path / "reports.service").write_text(UNIT.replace("/opt/reports/.venv/bin/python", sys.executable))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=50)
    assert done.returncode == 0 and "reports.service" not in done.stderr, done.stderr


def test_a_stop_finishes_short_jobs_and_returns_long_ones(cluster, tmp_path):
    settings = dict(re.findall(r"^(\w+)=(.*)", UNIT, re.MULTILINE))
    grace = int(re.search(r"grace=(\d+)", WORKER)[1])
    margin = int(settings["TimeoutStopSec"]) - grace
    assert settings["KillMode"] == "mixed" and margin >= 5
    assert {"network-online.target", "zraft.service"} <= set(settings["After"].split())
    code = WORKER.replace("/opt/reports", str(tmp_path)).replace(f"grace={grace}", "grace=3")
    (tmp_path / "worker.py").write_text(code)
    (program := tmp_path / "make-report").write_text(MAKE_REPORT)
    program.chmod(0o755)
    with cluster.client(timeout=15) as client:
        queue = Queue(client, "reports")
        queue.put("quick")
        queue.put("slow")
        with subprocess.Popen([sys.executable, "worker.py"], cwd=tmp_path, env=cluster.environment) as worker:
            try:
                eventually("both jobs run", lambda: len(list(tmp_path.glob("started-*"))) == 2, 40)
                worker.terminate()  # KillMode=mixed signals only the main process
                (tmp_path / "stopping").touch()
                assert worker.wait(3 + margin) == 0
            finally:
                worker.kill()
        assert (tmp_path / "done-quick").exists()
        assert queue.size() == 1
        with queue.take(timeout=5) as job:
            assert (job.value, job.attempts) == (b"slow", 1)


def functions_of_example(name, **variables):
    code = next(block for block in BLOCKS if f"def {name}(" in block)
    exec(code.split("\nwith zraft.Client()")[0], variables)
    return SimpleNamespace(**variables)


def test_a_worker_that_has_lost_its_job_changes_no_revenue(cluster):
    with cluster.client(timeout=15) as root:
        client = root.namespace("late/")
        client.set_json("revenue", 0)
        queue = Queue(client, "billing")
        queue.put("order-7")
        job = queue.take()
        job.give_back()
        with pytest.raises(LockLost):
            functions_of_example("bill", client=client).bill(job)
        assert client.get_json("revenue") == 0


RECYCLING_WORKER = """
import os, zraft, recycling
from zraft.recipes import Queue

def handle(job):
    print(os.getpid(), job.attempts, flush=True)
    recycling.handle(job)

if __name__ == "__main__":
    with zraft.Client(timeout=30) as client:
        queue = Queue(client, "recycled")
        for _ in range(4):
            queue.put("")
        queue.work(handle, isolate=True, until_empty=True)
"""


def test_a_child_is_recycled_without_using_up_an_attempt(cluster, tmp_path):
    code = (EXAMPLES / "recycling.py").read_text("utf-8")
    (tmp_path / "recycling.py").write_text(code.replace(">= 1000", ">= 2"))
    (script := tmp_path / "worker.py").write_text(RECYCLING_WORKER)
    done = subprocess.run([sys.executable, script], env=cluster.environment, capture_output=True, text=True, timeout=50)
    assert done.returncode == 0, done.stderr
    children, attempts = zip(*map(str.split, done.stdout.splitlines()), strict=True)
    assert children[0] == children[1] != children[2] == children[3]
    assert attempts == ("1",) * 4


def test_a_lifespan_does_jobs_and_stops_its_worker(cluster, monkeypatch):
    async def serve():
        async with runpy.run_path(str(EXAMPLES / "fastapi_worker.py"))["lifespan"](None) as state:
            await state["queue"].put("alice")
            while await state["queue"].size():
                assert not state["worker"].done()
                await asyncio.sleep(0.05)
        assert state["worker"].result() is None

    monkeypatch.setenv("ZRAFT_ENDPOINTS", ",".join(cluster.endpoints))
    asyncio.run(asyncio.wait_for(serve(), 50))
