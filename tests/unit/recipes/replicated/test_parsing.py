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
if {runs_all_hooks}:
    ctypes.pythonapi.PyOS_BeforeFork()
if ctypes.PyDLL(None).fork():
    if {runs_all_hooks}:
        ctypes.pythonapi.PyOS_AfterFork_Parent()
    os.wait()
else:
    signal.alarm(10)
    ctypes.pythonapi.PyOS_AfterFork_Child()
    print(parsing.parse("1", mode="eval").body.value)
"""
BEFORE_3_13 = pytest.mark.skipif(
    sys.version_info >= (3, 13), reason="since 3.13, Python itself aborts if a fork runs only the child's hooks"
)


@pytest.mark.slow
@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("runs_all_hooks", [True, pytest.param(False, marks=BEFORE_3_13)])
def test_a_server_may_fork_in_c(is_held, runs_all_hooks):
    program = FORK_FROM_C.format(is_held=is_held, runs_all_hooks=runs_all_hooks)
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
