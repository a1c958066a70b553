"""The gatekeeper sweeps the connections at the full rate only while the process is doing something."""

import mmap
import time
from functools import partial
from math import inf
from types import SimpleNamespace

import pytest

from tests.patience import takes
from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import needs_counters
from zraft.flow.limits import SMALL_QUEUE_BYTES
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

    def sweep(guard, samples_input):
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


@needs_counters
def test_all_connections_are_sampled_only_after_growth_or_a_while():
    keeper = SimpleNamespace(_least_bytes=0, _sample_at=0.0)
    may_have_input = partial(gatekeeper.Gatekeeper._may_have_input, keeper)
    assert may_have_input()
    eventually(lambda: not may_have_input())
    with mmap.mmap(-1, 16 * gatekeeper.SAMPLE_BYTES, mmap.MAP_PRIVATE) as memory:
        memory.write(bytes(len(memory)))
        assert may_have_input()
    eventually(lambda: not may_have_input())
    keeper._sample_at -= gatekeeper.SAMPLE_SECONDS
    assert may_have_input()


@needs_counters
def test_a_reader_is_checked_for_a_stall_only_twice_after_much_output(scene):
    scene.sender_of(scene.client())
    [connection] = scene.port._guard.by_identity.values()
    with scene.port._guard._lock:  # so that no sweep interferes
        assert not connection.may_have_backlog
        connection.bytes_queued += SMALL_QUEUE_BYTES + 1
        for _ in range(2):
            assert connection.may_have_backlog and not connection.has_stalled()
        assert not connection.may_have_backlog


def test_events_that_one_iteration_leaves_behind_do_not_wait_for_a_sweep(scene, quiet, monkeypatch):
    guard = scene.port._guard
    monkeypatch.setattr("zraft.ports.guard.EVENTS_PER_ITERATION", 1)
    with guard._lock:  # so that the events pile up
        for _ in range(8):
            assert scene.raw().recv(1)
    eventually(lambda: guard.serial == 8)
