"""Smoke tests of the benchmarks that compare zraft with etcd. They run zraft only, because etcd may be missing."""

import os
import subprocess
import sys

import pytest

from tests.cluster.benchmark_scripts import BENCHMARKS, run_benchmark


@pytest.mark.sample(2)
@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
@pytest.mark.parametrize(
    ("script", "options", "row"),
    [
        (
            "clients.py",
            "--seconds 1 --operations get --callers 1-thread,256-tasks",
            "| 256 tasks | zraft AsyncClient |",
        ),
        (
            "coordination.py",
            "--seconds 1 --age 0 --loads lock,watch-10",
            "| a put reaches 1,000 watches on 10 clients | zraft |",
        ),
        ("capacity.py", "--seconds 0.3 --warm-up 0 --clients 2 --watchers 2", "| watch | 2 | 3 | none | zraft |"),
        ("failover.py", "--faults freeze", "| freeze | zraft |"),
        ("idle_fleet.py", "--clients 3 --ramp-up 0 --seconds 0.3 --fleets own-keys,credentials", "| credentials | 3 |"),
        ("sustained_overload.py", "--seconds 3 --loads large-writes --clients 4", "| large-writes | 4 | zraft |"),
        ("footprint.py", "--keys 100", "| 100 | zraft |"),
    ],
)
def test_prints_a_table_and_removes_its_data(tmp_path, script, options, row):
    arguments = ["--rounds", "1", "--stores", "zraft", *options.split()]
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(tmp_path)}
    done = run_benchmark(script, arguments, environment)
    assert done.returncode == 0, done.stderr
    assert row in done.stdout
    assert list(tmp_path.iterdir()) == []


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
def test_paced_events_keep_their_pace_and_the_table_leads_with_their_cost():
    options = "--rounds 1 --stores zraft --loads watch --watchers 4 --pace 40 --seconds 1 --warm-up 0"
    done = run_benchmark("capacity.py", options.split(), None)
    assert done.returncode == 0, done.stderr
    headings, _, row = (line.split(" | ") for line in done.stdout.splitlines()[:3])
    assert headings[5] == "server CPU, µs/op" and 0 < int(row[headings.index("ops/s")]) <= 48


OWN_CORE = """
import os, subprocess
from quotas import own_core
cores = os.sched_getaffinity(0)
with subprocess.Popen("cat", stdin=subprocess.PIPE) as leader, subprocess.Popen("cat", stdin=subprocess.PIPE) as other:
    with own_core(leader.pid, [leader.pid, other.pid]):
        own = os.sched_getaffinity(leader.pid)
        assert len(own) == 1 and os.sched_getaffinity(other.pid) == os.sched_getaffinity(0) == cores - own
    assert all(os.sched_getaffinity(pid) == cores for pid in (0, leader.pid, other.pid))
"""


@pytest.mark.skipif(sys.platform != "linux" or os.process_cpu_count() < 2, reason="it needs Linux and two cores")
def test_a_leader_has_its_own_core_only_during_the_measurement():
    subprocess.run([sys.executable, "-c", OWN_CORE], cwd=BENCHMARKS, check=True)


TABLE = """
from rounds import LATENCY, RATE, Results
results = Results(("store",), (RATE, *LATENCY))
for store, total, others_cores in (("zraft", 99, 0.0), ("etcd", 100, 0.0), ("etcd", 100, 1.0)):
    sample = {"ops_per_s": 50, "p50_us": 1000, "p99_us": 2000, "total": total, "others_cores": others_cores}
    results.add((store,), sample)
print(results.table())
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
def test_a_table_shows_what_makes_its_figures_unreliable():
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": "/dev/shm"}
    output = subprocess.check_output([sys.executable, "-c", TABLE], cwd=BENCHMARKS, env=environment, text=True)
    assert [line for line in output.splitlines()[2:] if line] == [
        "| zraft | 50 | 50 to 50 | 1.00 | 1.00 | - |",
        "| etcd | 50 | 50 to 50 | 1.00 | 1.00 | 2.00 |",
        "Warning: etcd: other processes were busy in 1 of 2 rounds.",
        "Warning: /dev/shm is in memory, where fsync costs nothing; set ZRAFT_BENCHMARKS_DIR.",
    ]


# A file stands for the server's CPU clock: connecting costs 100 s, the load 3 s, and disconnecting 47 s.
# Each reading appends a space, so that the generator can wait for it.
ACCOUNTING = """
import os, sys, types
import machine, workload

GENERATOR = '''
import json, pathlib, sys, time, python_load, workload
clock = pathlib.Path(sys.argv[1])

def wait_for_reading():
    while not clock.read_text().endswith(" "):
        time.sleep(0.01)

clock.write_text("100")
recorder = python_load.Recorder(workload.Cell("put", 1, 0, 1))
wait_for_reading()
clock.write_text("103")
result = recorder.result()._replace(total=1000)
wait_for_reading()
clock.write_text("150")
print(json.dumps(result._asdict()))
'''

def cpu_seconds(pids):
    with open(sys.argv[1], "r+") as clock:
        seconds = float(clock.read())
        clock.write(" ")
    return seconds

def load(cell):
    return workload.run_generator([sys.executable, "-c", GENERATOR, sys.argv[1]], cell)

machine.cpu_seconds, workload.TIMEOUT_SECONDS = cpu_seconds, 50
store = types.SimpleNamespace(name="store", pids=lambda: [os.getpid()], load=load)
print(workload.measure(store, workload.Cell("put", 1, 0, 1))["nodes_cpu_s_per_1000"])
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
def test_server_cpu_excludes_connecting_and_disconnecting(tmp_path):
    clock = tmp_path / "clock"
    clock.write_text("0")
    assert float(subprocess.check_output([sys.executable, "-c", ACCOUNTING, clock], cwd=BENCHMARKS)) == 3


LEADER = """
import sys, types, workload
from rounds import CPU, LEADER_CPU, RATE, Results
loaded = workload.Loaded(2000, 0, 0, 0, 0, errors=0, total=4000, client_cpu_s=1, server_cpu_s={1: 3, 2: 2, 3: 1})
leaders = map(int, sys.argv[1:])
store = types.SimpleNamespace(name="store", pids=list, load=lambda cell: loaded, leader_pid=lambda: next(leaders))
results = Results(("store",), (RATE, LEADER_CPU, *CPU))
results.add(("store",), workload.measure_with_leader(store, workload.Cell("put", 1, 0, 2)))
print(results.table())
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
@pytest.mark.parametrize(("before", "after", "shown"), [("2", "2", "500"), ("2", "1", "-")])
def test_leader_cpu_is_that_of_the_node_that_led_throughout(before, after, shown):
    output = subprocess.check_output([sys.executable, "-c", LEADER, before, after], cwd=BENCHMARKS, text=True)
    assert output.splitlines()[2].endswith(f"| {shown} | 1,500 | 250 |")


GIVEN_LOAD = """
import types, workload
loaded = workload.Loaded(2000, 0, 0, 0, 0, errors=0, total=4000, client_cpu_s=1, server_cpu_s={1: 3})
store = types.SimpleNamespace(name="store", pids=list, leader_pid=lambda: 1)
print(workload.measure_with_leader(store, workload.Cell("put", 1, 0, 2), lambda cell: loaded)["leader_cpu_s_per_1000"])
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
def test_leader_cpu_is_measured_with_the_given_client():
    assert subprocess.check_output([sys.executable, "-c", GIVEN_LOAD], cwd=BENCHMARKS, text=True) == "0.75\n"


REPEAT = """
import sys
from rounds import undisturbed
samples = ({"errors": 0, "others_cores": float(cores)} for cores in sys.argv[1:])
print(undisturbed(next, samples)["others_cores"])
"""


@pytest.mark.parametrize(("attempts", "kept"), [("0.1 0.0", "0.1"), ("0.9 0.2 0.0", "0.2"), ("1 2 3 0.5 0.0", "0.5")])
def test_a_disturbed_measurement_is_repeated_a_few_times(attempts, kept):
    output = subprocess.check_output([sys.executable, "-c", REPEAT, *attempts.split()], cwd=BENCHMARKS, text=True)
    assert output.strip() == kept


@pytest.mark.parametrize("option", ["--seconds=nan", "--chart=chart.txt", "--chart=missing/chart.svg"])
def test_an_invalid_option_is_rejected_before_any_measurement(option):
    done = subprocess.run([sys.executable, BENCHMARKS / "connections.py", option], capture_output=True, text=True)
    assert done.returncode == 2 and option.partition("=")[0] in done.stderr.splitlines()[-1]
