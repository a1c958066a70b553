"""Runs test code in a forked process."""

import os
import signal
import time
import traceback

import pytest


def in_forked_child(action):
    """Run `action` in a forked child. Fail the test if it raises, crashes or times out."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            action()
        except BaseException:
            os.write(writer, traceback.format_exc().encode()[-4000:])
        finally:
            os._exit(0)
    os.close(writer)
    deadline = time.monotonic() + 20.0
    while (ended := os.waitpid(child, os.WNOHANG))[0] == 0:
        if time.monotonic() > deadline:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
            pytest.fail("the child did not exit")
        time.sleep(0.01)
    with open(reader, "rb") as pipe:
        failure = pipe.read().decode()
    assert not failure, failure
    assert os.waitstatus_to_exitcode(ended[1]) == 0
