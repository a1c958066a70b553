"""As the first process of a container, a program gets only the signals that it handles."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from zraft.system.first_process import exit_on_sigterm

pytestmark = pytest.mark.slow

# This sends SIGTERM at a known point: when the program imports a module.
SCRIPT = """
import os, signal, sys
os.getpid = lambda: {pid}
signal.signal(signal.SIGTERM, signal.{inherited})
sys.addaudithook(lambda event, values: event == "import" and values[0] == "{module}" and signal.raise_signal(15))
from zraft.cli.{entry} as run
run()
"""
SERVICES = [f"services import {name}" for name in ("node", "etcd", "web")]
HANDLED = 128 + signal.SIGTERM


def status_of(entry, module, *arguments, pid=1, inherited="SIG_DFL"):
    script = SCRIPT.format(entry=entry, module=module, pid=pid, inherited=inherited)
    return subprocess.run([sys.executable, "-c", script, *arguments], timeout=60).returncode


@pytest.mark.parametrize("entry", SERVICES)
def test_a_service_handles_sigterm_before_its_slow_imports(entry):
    assert status_of(entry, "click", "--version") == HANDLED


def test_a_client_command_handles_sigterm(tmp_path):
    (tmp_path / "empty.yaml").touch()
    assert status_of("main import main", "yaml", "-c", tmp_path / "empty.yaml", "get", "key") == HANDLED


def test_any_other_process_is_killed_by_the_signal():
    """systemd counts that as a clean stop, unlike the status 143."""
    assert status_of(SERVICES[0], "click", "--version", pid=2) == -signal.SIGTERM


def test_an_ignored_signal_stays_ignored():
    assert status_of(SERVICES[0], "click", "--version", inherited="SIG_IGN") == 0


def test_a_command_in_another_thread_leaves_the_signal_to_the_application(monkeypatch):
    monkeypatch.setattr("zraft.system.first_process.os", SimpleNamespace(getpid=lambda: 1))
    monkeypatch.setattr(signal, "getsignal", lambda number: signal.SIG_DFL)
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(exit_on_sigterm).exception() is None
