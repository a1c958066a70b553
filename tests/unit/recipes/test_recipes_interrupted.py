"""A signal handler can raise between any two lines of a recipe. That must never leak a lock or a queue item."""

import sys
from contextlib import suppress

import pytest

import zraft
from zraft.recipes import Lock, Queue

pytestmark = pytest.mark.slow


class Interrupted(BaseException):
    """Simulates an exception from a signal handler."""


def is_interrupted(function, at):
    """Call `function` and raise at the `at`-th recipe line that it executes. Return whether it got that far."""
    lines = 0

    def trace(frame, event, argument):
        nonlocal lines
        if "/zraft/recipes/" not in frame.f_code.co_filename:
            return None
        lines += event == "line"
        if event == "line" and lines == at:
            sys.settrace(None)
            raise Interrupted
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    except Interrupted:
        return True
    finally:
        sys.settrace(before)
    return False


def renewed_keys(client):
    """Return the keys whose leases the client is still renewing."""
    leases = [lease.id for lease in list(client._thread._core.leases._leases) if not lease.is_abandoned]
    return [key for lease in leases for key in client.show_lease(lease).keys or ()]


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_an_interrupted_lock_can_be_released_or_expires(client):
    def use():
        with lock:
            pass

    at = 1
    lock = Lock(client, "lock-0")
    while is_interrupted(use, at):
        with suppress(zraft.InvalidRequest):  # there is nothing to release
            lock.release()
        assert renewed_keys(client) == [], f"line {at}"
        at += 1
        lock = Lock(client, f"lock-{at}")
    assert at > 50


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_an_interrupted_worker_gives_up_its_item(client):
    def use():
        with queue.take():
            pass

    at = 1
    queue = Queue(client, "queue-0")
    queue.put("x")
    while is_interrupted(use, at):
        assert renewed_keys(client) == [], f"line {at}"
        at += 1
        queue = Queue(client, f"queue-{at}")
        queue.put("x")
    assert at > 50
