"""Tests benchmarks/ with zraft only, because the other stores may not be installed."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.wording import mentions

BENCHMARKS = Path(__file__).parents[2] / "benchmarks"
LOAD_ZRAFT = """
import json
from peers.zraft import Zraft
from workload import Cell, measure
peer = Zraft()
peer.keys = 100
peer.start()
try:
    peer.fill()
    print(json.dumps([measure(peer, Cell(operation, 8, 0.1, 0.5)) for operation in peer.operations]))
finally:
    peer.stop()
"""


def run(*arguments):
    return subprocess.run([sys.executable, *arguments], cwd=BENCHMARKS, capture_output=True, text=True, timeout=60)


def cell(peer, ops_per_s, others_cores):
    latencies = {"p50_us": 1000.0, "p99_us": 2000.0, "p999_us": None, "max_us": 9000.0}
    cpu = {"nodes_cpu_s_per_1000": 0.1, "client_cpu_s_per_1000": None, "others_cores": others_cores}
    return {"peer": peer, "operation": "put", "in_flight": 64, "ops_per_s": ops_per_s, **latencies, **cpu}


def test_the_table_omits_results_measured_on_a_busy_machine(tmp_path):
    rounds = []
    for zraft, etcd, others in ((3000.0, 1000.0, 0.0), (3400.0, 1100.0, 0.1), (10.0, 10.0, 1.5)):
        cells = [cell("zraft", zraft, others), cell("etcd", etcd, others)]
        rounds.append({"cells": cells, "memory": {}, "yardsticks": {"echoes": 5.0}, "errors": ["redis: it is gone"]})
    machine = {"cpu": "a", "cores": 2, "memory_gib": 4, "kernel": "6", "python": "3", "pyzmq": "27", "libzmq": "4"}
    peers = {"zraft": {"version": "1", "about": "so"}}
    document = tmp_path / "old.json"
    document.write_text(json.dumps({"date": "today", "machine": machine, "peers": peers, "rounds": rounds}))
    done = run("run.py", "--show", str(document))
    assert done.returncode == 0, done.stderr
    row = next(line for line in done.stdout.splitlines() if line.startswith("| zraft"))
    cells = [cell.strip() for cell in row.strip("| ").split("|")]
    assert cells == [
        "zraft", "put", "64", "3,200", "3,000-3,400", "3.05", "1.00", "2.00", "", "0.100", "", "2/3",
    ]  # fmt: skip
    assert done.stdout.count("redis: it is gone") == 1


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--only", "oracle"], "store ... oracle ... zraft, etcd, zookeeper"),
        (["--show"], "--show ... FILE ... together"),
        (["run.py"], "--show ... FILE ... together"),
    ],
)
def test_invalid_arguments_are_rejected(arguments, words):
    done = run("run.py", *arguments)
    assert done.returncode == 2 and mentions(done.stderr, words)


def test_measures_zraft():
    done = run("-c", LOAD_ZRAFT)
    assert done.returncode == 0, done.stderr
    put, get = json.loads(done.stdout)
    for found in (put, get):
        assert found["ops_per_s"] > 0 and found["errors"] == 0
        assert 0 < found["p50_us"] <= found["p99_us"] <= found["max_us"]
        assert found["total"] >= found["ops_per_s"] * 0.5
        assert found["nodes_cpu_s_per_1000"] > 0 and found["client_cpu_s_per_1000"] > 0
