"""The time slices of threads, as the kernel reports them."""

import os
import re
import threading
from pathlib import Path

import pytest
import zmq

from zraft.linux import time_slices
from zraft.linux.time_slices import SLICE_NS, set_time_slice, short_time_slices, time_slice_ns


def slice_of(thread):
    """Return the time slice in nanoseconds of the thread of this process that has this name."""
    for task in Path("/proc/self/task").iterdir():
        if (task / "comm").read_text().strip() == thread:
            found = re.search(r"se\.slice\s*:\s*(\d+)", (task / "sched").read_text())
            if found is not None:
                return int(found[1])
    pytest.skip("this kernel does not tell the time slices of threads")


@pytest.fixture(autouse=True)
def has_time_slices():
    """Skip tests where Linux has no time slices, which came with 6.12."""
    release = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    if os.uname().sysname != "Linux" or release < (6, 12):
        pytest.skip("no time slices here")


def test_only_the_libzmq_thread_gets_short_time_slices():
    before = time_slice_ns()
    assert before > SLICE_NS
    context = zmq.Context()
    with short_time_slices():
        context.socket(zmq.PUSH).close()
    assert slice_of("ZMQbg/IO/0") == SLICE_NS
    assert time_slice_ns() == before
    context.term()


def test_the_previous_time_slice_is_restored():
    seen = []

    def run():
        set_time_slice(3_000_000)
        with short_time_slices():
            seen.append(time_slice_ns())
        seen.append(time_slice_ns())

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    assert seen == [SLICE_NS, 3_000_000]


def test_unsupported_systems_are_unaffected(monkeypatch):
    before = time_slice_ns()
    monkeypatch.setattr(time_slices, "_CALLS", {})
    with pytest.raises(OSError, match="time slices are not supported"):
        time_slice_ns()
    with short_time_slices():
        pass
    monkeypatch.undo()
    assert time_slice_ns() == before
