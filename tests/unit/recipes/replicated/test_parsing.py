"""The parser's lock survives a fork, and is reentrant."""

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


NESTED = """
import ast
from zraft.recipes.replicated import parsing

def parse_with_finalizer(source, mode, parse=ast.parse):
    ast.parse = parse
    print(parsing.parse("1", mode="eval").body.value)
    return parse(source, mode=mode)

ast.parse = parse_with_finalizer
print(parsing.parse("2", mode="eval").body.value)
"""


@pytest.mark.slow
def test_a_finalizer_may_parse_while_its_thread_is_parsing():
    """It runs in a subprocess, because a deadlock would hold the lock for all later tests."""
    assert subprocess.check_output([sys.executable, "-c", NESTED], text=True, timeout=20) == "1\n2\n"
