"""zraft-bench with real nodes, and a check that nodes are not far slower than pyzmq allows.

Speeds are not compared with fixed times, because those depend on the machine and on other programs.
"""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from zraft.bench import cpu
from zraft.cli.bench import cli

echoes_per_s = runpy.run_path(str(Path(__file__).parents[2] / "benchmarks" / "echo.py"))["echoes_per_s"]

SHORT = ("--duration", "0.5", "--warm-up", "0.2", "--keys", "50")
IN_FLIGHT = 64
ROUNDS = 3
# As a share of the messages per second that pyzmq alone exchanges at the same time. A quiet machine reaches about five
# times as much. A lower share in every round means that requests are no longer batched, or wait for a timer.
LEAST_PUTS = 0.03
LEAST_GETS = 0.04


def bench(*arguments):
    result = CliRunner().invoke(cli, arguments, prog_name="zraft-bench", catch_exceptions=False)
    assert result.exit_code == 0, result.output + result.stderr
    return result


def figures(*arguments):
    found = json.loads(bench(*arguments, "--json").stdout)
    assert not found["errors"]
    return found


def test_a_cluster_of_its_own_is_profiled_and_drawn(tmp_path):
    plot = tmp_path / "put.html"
    found = figures("profile", *SHORT, "-n", "32", "--plot", str(plot))
    assert found["ops_per_s"] > 0 and found["completed"] == sum(second["ok"] for second in found["seconds"])
    assert list(found["latency_us"]) == ["put"]
    profile = found["profile"]
    stages = profile["stages_us"]
    assert profile["samples"] > 0 and {stage["count"] for stage in stages.values()} == {profile["samples"]}
    assert stages["node"]["p50"] < found["latency_us"]["put"]["max"]
    assert stages["log"]["mean"] < stages["node"]["mean"] and stages["network"]["mean"] < stages["node"]["mean"]
    assert {node for node, writes in profile["log_writes_us"].items() if writes["count"]} == {"n1", "n2", "n3"}
    assert plot.read_text().count("polyline") == 3


def test_a_cluster_that_runs_already(cluster):
    endpoints = [word for endpoint in cluster.endpoints for word in ("-e", endpoint)]
    found = figures(*endpoints, "mixed", *SHORT, "--clients", "2", "--rate", "200")
    assert set(found["latency_us"]) == {"put", "get"}
    assert sum(kind["count"] for kind in found["latency_us"].values()) == pytest.approx(100, abs=1)
    if cpu.can_measure():
        nodes = found["cpu_s_per_1000_ops"]["nodes"]
        assert set(nodes) == {"n1", "n2", "n3"} and found["leader"] in nodes
        assert all({"snapshot_writer", "log_writer"} <= set(threads) for threads in nodes.values())
        assert all(any("consensus" in thread for thread in threads) for threads in nodes.values())
        assert len(found["cpu_s_per_1000_ops"]["clients"]) == 2
    keys = cluster.client().range("bench/")
    assert len(keys) == 50

    result = CliRunner().invoke(cli, [*endpoints, "profile", *SHORT])
    assert result.exit_code == 2
    assert "has profiling disabled: set `profile: N` in its configuration, for example 16" in result.stderr


def test_every_watch_is_told_every_write(cluster):
    endpoints = [word for endpoint in cluster.endpoints for word in ("-e", endpoint)]
    found = figures(*endpoints, "watch", "--watches", "5", "--clients", "2", "-n", "8", *SHORT)["latency_us"]
    assert list(found) == ["put", "watch"]
    # Some are under way at both ends of the measured time.
    assert abs(found["watch"]["count"] - 5 * found["put"]["count"]) <= 5 * 100
    assert 0 < found["watch"]["p50"] < 20 * found["put"]["p50"]


def test_a_table(cluster):
    lines = bench("-e", cluster.endpoints[0], "get", *SHORT).stdout.splitlines()
    assert lines[0].startswith("get: 64 in flight, 1 client; 50 keys of 16 bytes, values of 256 bytes; 0.5 s after")
    assert [line.split()[0] for line in lines if line.startswith("get ")] == ["get"]
    assert any(line.startswith("client 1") for line in lines) is cpu.can_measure()


def test_no_gross_loss_of_speed(cluster):
    endpoints = [word for endpoint in cluster.endpoints for word in ("-e", endpoint)]
    best = {"put": 0.0, "get": 0.0}
    for _ in range(ROUNDS):  # other programs may spoil a round, but not all
        echoes = echoes_per_s(IN_FLIGHT, 0.5)  # in turns, so that changes in the machine's speed affect all of them
        for command in best:
            found = figures(*endpoints, command, *SHORT, "-n", str(IN_FLIGHT))
            best[command] = max(best[command], found["ops_per_s"] / echoes)
        if best["put"] >= LEAST_PUTS and best["get"] >= LEAST_GETS:
            return
    pytest.fail(f"of {echoes:,.0f} echoes a second, the shares of puts and gets are at best {best}")


def test_a_run_that_is_told_to_end_leaves_nothing_behind():
    command = [sys.executable, "-m", "zraft.cli.bench", "put", "--duration", "60", "--keys", "50"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as run:
        folder = Path(run.stderr.readline().split(" in ")[1].strip())
        while "warm-up" not in run.stderr.readline():
            pass
        below = subprocess.check_output(["ps", "-o", "pid=", "--ppid", str(run.pid)], text=True).split()
        assert len(below) >= 4, "three nodes and a client (and ps itself)"
        run.terminate()
        assert run.wait(20) == 130
        assert "interrupted" in run.stderr.read()
    left = subprocess.run(["ps", "-o", "args=", "-p", ",".join(below)], capture_output=True, text=True).stdout
    assert "zraft" not in left
    assert not folder.exists()
