"""A thread waits for a response in short steps, because Windows handles Ctrl-C only between them."""

from math import inf
from types import SimpleNamespace

import pytest

from zraft.client.io import thread


@pytest.mark.parametrize(
    ("seconds", "clock_step", "expected", "arrives"),
    [
        pytest.param(2.5, 1, [1, 1, 0.5], False, id="timeout"),
        pytest.param(inf, 1, [1] * 5, True, id="no timeout"),
        pytest.param(2.5, 0, [1, 1, 0.5], False, id="frozen clock"),
        pytest.param(30, 60, [1, 0], False, id="stopped process"),
    ],
)
def test_a_long_wait_is_divided_and_keeps_its_timeout(monkeypatch, seconds, clock_step, expected, arrives):
    waits = []

    def acquire(blocking, timeout):
        waits.append(timeout)
        return len(waits) == 5

    response = thread.PendingResponse()
    response._arrived = SimpleNamespace(acquire=acquire)
    monkeypatch.setattr(thread, "time", SimpleNamespace(monotonic=lambda: len(waits) * clock_step))
    assert (response.wait(seconds), waits) == (arrives, expected)
