"""The parser's lock survives a fork."""

import subprocess
import sys

import pytest

FORK_FROM_C = """
import ctypes, os, signal, threading
from zraft.recipes.replicated import parsing

if {is_held}:
    holder = threading.Thread(target=parsing._lock.acquire)
    holder.start()
    holder.join()
if ctypes.PyDLL(None).fork():
    os.wait()
else:
    signal.alarm(10)
    ctypes.pythonapi.PyOS_AfterFork_Child()
    print(parsing.parse("1", mode="eval").body.value)
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_held", [False, True])
def test_a_server_may_run_only_the_fork_hooks_of_the_child(is_held):
    program = FORK_FROM_C.format(is_held=is_held)
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=30)
    assert (result.stdout, result.stderr) == ("1\n", "")
