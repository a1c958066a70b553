"""The gatekeeper sweeps the connections at the full rate only while the process is doing something."""

import time
from math import inf
from types import SimpleNamespace

import pytest

from tests.patience import takes
from tests.unit.eventually import eventually
from zraft.ports import gatekeeper
from zraft.ports.gatekeeper import QUIET_SWEEP_SECONDS
from zraft.ports.guard import Guard


@pytest.fixture
def quiet(scene, monkeypatch):
    """Stop the CPU clock, and wait until the gatekeeper has woken several times without a sweep."""
    process = SimpleNamespace(cpu_seconds=time.process_time(), sweeps=0, wakeups=0)

    def process_time():
        process.wakeups += 1
        return process.cpu_seconds

    def sweep(guard):
        process.sweeps, process.wakeups = process.sweeps + 1, 0

    monkeypatch.setattr(gatekeeper, "SWEEP_SECONDS", 0.002)
    monkeypatch.setattr(gatekeeper, "QUIET_SWEEP_SECONDS", inf)
    monkeypatch.setattr(gatekeeper, "time", SimpleNamespace(**{**vars(time), "process_time": process_time}))
    monkeypatch.setattr(Guard, "sweep", sweep)
    eventually(lambda: process.wakeups > 10)
    process.sweeps = 0
    return process


def test_a_process_that_may_have_received_much_is_swept(quiet):
    quiet.cpu_seconds += 2 * gatekeeper.QUIET_CPU_SECONDS
    eventually(lambda: quiet.sweeps)


@pytest.mark.slow
def test_a_quiet_process_is_still_swept_for_the_limits_that_depend_on_time(quiet, monkeypatch):
    with takes(0.5):
        monkeypatch.setattr(gatekeeper, "QUIET_SWEEP_SECONDS", QUIET_SWEEP_SECONDS)
        eventually(lambda: quiet.sweeps >= 2)


def test_events_that_one_iteration_leaves_behind_do_not_wait_for_a_sweep(scene, quiet, monkeypatch):
    guard = scene.port._guard
    monkeypatch.setattr("zraft.ports.guard.EVENTS_PER_ITERATION", 1)
    with guard._lock:  # so that the events pile up
        for _ in range(8):
            assert scene.raw().recv(1)
    eventually(lambda: guard.serial == 8)
