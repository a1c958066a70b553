"""kill-node and pause only signal a process that belongs to the node."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.loopback import needs_ipv6
from tests.sampling import sampled
from tests.unit.cli.programs import run_chaos as run
from tests.wording import facts, mentions
from zraft.cli.chaos_commands import processes as chaos_processes
from zraft.cli.chaos_commands import run as chaos_run
from zraft.local.process import Signals

pytestmark = pytest.mark.slow

CONFIG = """
node: n2
data_dir: var
cluster:
  n1: {client: "tcp://127.0.0.1:7101", peer: "tcp://127.0.0.1:7201"}
  n2: {client: "tcp://127.0.0.1:7102", peer: "tcp://127.0.0.1:7202"}
"""
SLEEPER = [sys.executable, "-c", "import time; print(flush=True); time.sleep(60)"]
"""The arguments that follow have no effect, but let the process look like a node."""


class Sleepers:
    """Processes that only sleep. `start` runs one in the directory with n2.yaml."""

    def __init__(self, directory):
        self.directory = directory
        self.processes = []
        (directory / "n2.yaml").write_text(CONFIG)

    def start(self, *arguments):
        process = subprocess.Popen([*SLEEPER, *arguments], cwd=self.directory, stdout=subprocess.PIPE)
        self.processes.append(process)
        process.stdout.readline()  # right after its start, the system does not show the process's arguments yet
        process.stdout.close()
        return process


@pytest.fixture
def sleepers(tmp_path):
    sleepers = Sleepers(tmp_path)
    yield sleepers
    for process in sleepers.processes:
        process.kill()
        process.wait()


def report_as_n2(client, process):
    client.reports[1]["pid"] = process.pid


def state(process):
    """Return the one-letter state of a process, where T means stopped."""
    shown = subprocess.check_output(["ps", "-o", "state=", "-p", str(process.pid)], text=True)
    return shown.strip()[:1]


@pytest.mark.parametrize(
    "arguments", [["zraft.cli.node", "n2.yaml"], ["bin/zraft-node", "--log-level", "debug", "n2.yaml"]], ids=" ".join
)
def test_kill_node(client, sleepers, arguments):
    process = sleepers.start(*arguments)
    report_as_n2(client, process)
    result = run("kill-node", "n2")
    assert result.exit_code == 0, result.stderr
    assert re.match(facts(f"killed n2 ... process {process.pid} ... start"), result.stdout)
    assert Path(shlex.split(result.stdout)[-1]).resolve() == sleepers.directory / "n2.yaml"
    assert process.wait(5) == -signal.SIGKILL


def test_kill_node_takes_a_name_that_the_file_omits_from_the_process(client, sleepers, monkeypatch):
    (sleepers.directory / "n2.yaml").write_text(CONFIG.replace("node: n2", ""))
    processes = {}
    for name in ("n2", "n1"):
        monkeypatch.setenv("ZRAFT_NODE", name)
        processes[name] = sleepers.start("zraft.cli.node", "n2.yaml")
    report_as_n2(client, processes["n1"])
    assert "is not the zraft-node of n2" in run("kill-node", "n2").stderr
    report_as_n2(client, processes["n2"])
    assert mentions(run("kill-node", "n2").stdout, "start it again: ZRAFT_NODE=n2 ... zraft-node ... n2.yaml")
    assert (processes["n2"].wait(5), processes["n1"].poll()) == (-signal.SIGKILL, None)
    assert os.environ["ZRAFT_NODE"] == "n1"


def test_pause(client, sleepers, monkeypatch):
    process = sleepers.start("zraft.cli.node", "n2.yaml")
    report_as_n2(client, process)
    states = []
    monkeypatch.setattr(chaos_processes.time, "sleep", lambda seconds: states.append(f"{state(process)} {seconds}"))
    result = run("pause", "n2", "--for", "2.5")
    assert result.exit_code == 0, result.stderr
    assert re.fullmatch(
        rf"n2 .*process {process.pid}\b.*paused.* 2\.5 s\b.*Ctrl-C.*\n"
        r"n2 resumed.* \d\.\d s\n",
        result.stdout,
    )
    assert states == ["T 2.5"]
    assert state(process) != "T"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_pause_resumes_the_node(client, sleepers, number):
    process = sleepers.start("zraft.cli.node", "n2.yaml")
    report_as_n2(client, process)
    handlers = [signal.getsignal(one) for one in (signal.SIGTERM, signal.SIGHUP)]
    slept = time.sleep

    def interrupted(seconds):
        assert state(process) == "T"
        signal.raise_signal(number)  # `os.kill` may pick another thread, which would not end the sleep
        slept(seconds)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(chaos_processes.time, "sleep", interrupted)
        result = run("pause", "n2", "--for", "60")
    assert (result.exit_code, result.stderr) == (130, "zraft-chaos: interrupted\n")
    assert state(process) != "T"
    assert [signal.getsignal(one) for one in (signal.SIGTERM, signal.SIGHUP)] == handlers


@pytest.fixture
def background():
    """Signals are ignored as in a program that a script has started with `nohup ... &`."""
    before = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGINT, signal.SIGHUP)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def test_in_the_background_sigterm_ends_a_pause_and_sighup_does_not(client, sleepers, monkeypatch, background):
    process = sleepers.start("zraft.cli.node", "n2.yaml")
    report_as_n2(client, process)
    seen = []

    def signalled(seconds):
        for number in (signal.SIGHUP, signal.SIGTERM):
            seen.append(number)
            os.kill(os.getpid(), number)

    monkeypatch.setattr(chaos_processes.time, "sleep", signalled)
    assert run("pause", "n2", "--for", "60").exit_code == 130
    assert seen == [signal.SIGHUP, signal.SIGTERM] and state(process) != "T"


def test_a_cluster_under_nohup_survives_logout(background):
    with Signals() as signals:
        os.kill(os.getpid(), signal.SIGHUP)
        assert signals.stops == 0
        os.kill(os.getpid(), signal.SIGTERM)
        assert signals.stops == 1


def test_pause_reports_a_node_that_exits(client, sleepers, monkeypatch):
    process = sleepers.start("zraft.cli.node", "n2.yaml")
    report_as_n2(client, process)

    def end(seconds):
        process.kill()
        process.wait()

    monkeypatch.setattr(chaos_processes.time, "sleep", end)
    result = run("pause", "n2", "--for", "1")
    assert (result.exit_code, result.stderr) == (1, f"zraft-chaos: n2 (process {process.pid}) has exited\n")


@pytest.mark.parametrize("words", [["kill-node", "n2"], ["pause", "n2", "--for", "1"]], ids=" ".join)
@pytest.mark.parametrize(
    "arguments",
    sampled(
        [
            [],
            ["n2.yaml"],
            ["zraft.cli.node"],
            ["zraft.cli.node", "n1.yaml"],
            ["zraft.cli.node", "missing.yaml"],
            ["zraft.cli.main", "n2.yaml"],
        ],
        every=3,
    ),
    ids=" ".join,
)
def test_an_unrelated_process_is_not_signaled(client, sleepers, arguments, words):
    (sleepers.directory / "n1.yaml").write_text(CONFIG.replace("node: n2", "node: n1"))
    process = sleepers.start(*arguments)
    report_as_n2(client, process)
    result = run(*words)
    assert (result.exit_code, result.stdout) == (1, "")
    assert mentions(result.stderr, f"process {process.pid} ... not ... n2")
    assert process.poll() is None and state(process) != "T"


def test_a_missing_process_is_reported(client, sleepers):
    process = sleepers.start()
    process.kill()
    process.wait()
    report_as_n2(client, process)
    assert mentions(run("kill-node", "n2").stderr, "is not ... zraft-node ... n2")


def test_a_remote_node_is_not_signaled(client, sleepers):
    """Its process id belongs to another process here, even if that is a node of the same name."""
    process = sleepers.start("zraft.cli.node", "n2.yaml")
    there = {"client": "tcp://192.0.2.7:7102", "peer": "tcp://192.0.2.7:7202", "id": "n2", "role": "voter"}
    client.reports[1] |= {"endpoint": there["client"], "pid": process.pid}
    for one in client.reports:
        one["members"] = [client.reports[0]["members"][0], there]
    result = run("kill-node", "n2")
    assert (result.exit_code, result.stdout) == (1, "")
    assert mentions(result.stderr, "zraft-chaos: n2 ... 192.0.2.7 ... this machine")
    assert process.poll() is None


@needs_ipv6
def test_an_ipv6_address_can_be_local():
    assert chaos_processes.is_this_machine("tcp://[::1]:7102")
    assert not chaos_processes.is_this_machine("tcp://[2001:db8::7]:7102")


@pytest.mark.parametrize("has_lsof", [True, False])
def test_a_node_is_found_without_proc(client, sleepers, monkeypatch, has_lsof):
    """Only lsof knows the directory that a relative path starts from."""
    if not has_lsof:
        monkeypatch.setattr(shutil, "which", {"lsof": "/missing/lsof"}.get)
    elif not shutil.which("lsof"):
        pytest.skip("requires lsof")
    process = sleepers.start("zraft.cli.node", "n2.yaml" if has_lsof else str(sleepers.directory / "n2.yaml"))
    report_as_n2(client, process)
    monkeypatch.setattr(chaos_processes, "PROC", Path("/there is no such folder"))
    assert run("kill-node", "n2").exit_code == 0
    assert process.wait(5) == -signal.SIGKILL
    assert mentions(run("kill-node", "n2").stderr, "is not ... zraft-node ... n2")


def test_run_does_not_pause_an_unrelated_process(client, sleepers, monkeypatch):
    """A node in a container can have a local port while its PID names another process on the host."""
    process = sleepers.start("some", "other", "program")
    report_as_n2(client, process)
    monkeypatch.setattr(chaos_run, "_drive", lambda plan, target, *_: target.pause("n2"))
    result = run("-e", "tcp://127.0.0.1:7101", "run", "--faults", "pauses")
    assert state(process) != "T"
    assert result.exit_code == 2 and mentions(result.stderr, "is not ... zraft-node ... n1"), result.stderr
