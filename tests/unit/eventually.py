"""Polling for tests that use real threads and sockets."""

import time


def eventually(condition):
    """Wait until `condition` returns true, and fail after ten seconds."""
    deadline = time.monotonic() + 10
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)
