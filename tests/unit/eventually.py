"""Polling for tests that use real threads and sockets."""

import time

from tests.patience import PATIENT_SECONDS


def eventually(condition):
    """Wait until `condition` returns true, and fail after `PATIENT_SECONDS`."""
    deadline = time.monotonic() + PATIENT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)
