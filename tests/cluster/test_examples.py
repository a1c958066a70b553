"""The programs in examples/ work as documented."""

import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from bin.checkout_files import shipped
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


@pytest.fixture
def start(cluster):
    """Return a function that starts an example, which is killed after the test."""
    started = []

    def run(name, *arguments):
        environment = {**cluster.environment, "PYTHONPATH": str(EXAMPLES.parent)}
        command = [sys.executable, str(EXAMPLES / name), *arguments]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = subprocess.Popen(command, env=environment, text=True, **pipes)
        started.append(process)
        return process

    yield run
    for process in started:
        process.kill()
        process.wait()
        process.stdout.close()


@pytest.mark.parametrize("name", [path.name for path in shipped("examples/*.py")])
def test_an_example_runs_or_prints_its_usage_without_arguments_and_with_help(start, name):
    helped, bare = start(name, "--help"), start(name)
    assert helped.communicate(timeout=30)[0].startswith(f"usage: {name}") and helped.returncode == 0
    output = bare.communicate(timeout=30)[0]
    assert (bare.returncode, output.startswith(f"usage: {name}")) in ((0, False), (2, True)), output


def test_one_of_three_does_the_job(start):
    processes = [start("one_of_three.py", "2026-01-02") for _ in range(3)]
    outputs = [process.communicate(timeout=30)[0] for process in processes]
    assert [process.returncode for process in processes] == [0, 0, 0]
    assert sorted(map(len, outputs))[:2] == [0, 0]
    assert "makes the report of 2026-01-02" in "".join(outputs)


def test_the_cron_job_fails_without_a_cluster(port):
    environment = {**os.environ, "ZRAFT_ENDPOINTS": f"tcp://127.0.0.1:{port}"}
    command = [sys.executable, EXAMPLES / "one_of_three.py"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and f"127.0.0.1:{port}" in done.stderr


def test_no_job_is_lost_when_a_worker_is_killed(start, cluster):
    names = [f"n{number}" for number in range(12)]
    assert start("job_queue.py", "put", *names).wait(30) == 0
    victim, survivor = start("job_queue.py", "work"), start("job_queue.py", "work")
    assert victim.stdout is not None and survivor.stdout is not None
    first = victim.stdout.readline()
    victim.send_signal(signal.SIGKILL)
    with cluster.client() as client:
        eventually("all jobs are done", lambda: not client.range("greetings/items/"), 30)
    survivor.send_signal(signal.SIGTERM)
    greeted = (first + victim.communicate()[0] + survivor.communicate()[0]).split()
    assert {f"{name}!" for name in names} <= set(greeted)


@pytest.fixture
def port():
    with closing(PortReservation()) as ports:
        yield ports.take()


def test_a_server_starts_in_an_outage_and_picks_up_configuration_changes(start, cluster, port):
    def page():
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}", timeout=5) as answer:
                return answer.read()
        except urllib.error.HTTPError as error:
            with error:
                return error.code
        except OSError:
            return b""

    for name in cluster.nodes:
        cluster.pause(name)
    try:
        assert f"serving http://127.0.0.1:{port}/\n" in start("live_config.py", str(port)).stdout
        assert page() == 503
    finally:
        for name in cluster.nodes:
            cluster.resume(name)
    eventually("it has the default greeting", lambda: page() == b"Hello\n", 30)
    with cluster.client() as client:
        client.set("config/greeting", "Good morning")
    eventually("it has the new greeting", lambda: page() == b"Good morning\n")


def test_three_copies_form_a_cluster_and_survive_sigkill(tmp_path):
    def start_copy(name):
        command = [sys.executable, EXAMPLES / "own_cluster.py", name, "--ports", *ports]
        process = subprocess.Popen(command, cwd=tmp_path, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        cleanup.enter_context(process)
        cleanup.callback(process.kill)
        return process

    def ask(process, line):
        print(line, file=process.stdin, flush=True)
        return process.stdout.readline().strip()

    with closing(PortReservation()) as reservation, ExitStack() as cleanup:
        ports = [str(reservation.take()) for _ in range(6)]
        n1, n2, n3 = map(start_copy, ("n1", "n2", "n3"))
        assert [each.stdout.readline() for each in (n1, n2, n3)] == ["ready\n"] * 3
        assert ask(n1, "12A alice") == "booked"
        n1.kill()
        assert [ask(n2, "12A bob"), ask(n3, "12B bob")] == ["taken", "booked"]
        n1 = start_copy("n1")
        assert n1.stdout.readline() == "ready\n"
        n2.kill()
        assert [ask(n1, "12A"), ask(n1, "12B")] == ["alice", "bob"]
        for each in (n1, n3):
            each.stdin.close()
            assert each.wait(30) == 0
