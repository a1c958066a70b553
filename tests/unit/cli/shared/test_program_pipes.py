"""A program whose reader has gone ends silently, with a status that a script cannot mistake for a result."""

import os
import subprocess
import sys

import pytest

from tests.missing_packages import needs
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode, Store

pytestmark = pytest.mark.slow


def run(closed, module, *arguments, unbuffered=""):
    """Run a program with nobody reading the stream `closed`. Return its status and the other stream."""
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", f"zraft.cli.{module}", *arguments],
            env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
            timeout=PATIENT_SECONDS,
            **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, closed: pipe},
        )
    return done.returncode, done.stdout or done.stderr or b""


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_without_a_reader_of_the_output(unbuffered):
    with FakeNode(Store()) as node:
        command = ["--timeout", "60", "-e", node.endpoint]
        assert run("stdout", "main", *command, "set", "k", "v", unbuffered=unbuffered) == (141, b"")
        assert run("stdout", "main", *command, "get", "k", unbuffered=unbuffered) == (141, b"")


@pytest.mark.parametrize("module", ["node", "chaos"])
def test_without_a_reader_of_the_help(module):
    assert run("stdout", module, "--help") == (141, b"")


def test_without_a_reader_of_the_address_of_the_console():
    needs("aiohttp")
    with FakeNode(Store()) as node:
        status, errors = run("stdout", "web", "-e", node.endpoint, "--listen", "127.0.0.1:0")
    assert status == 141 and b"pipe" not in errors


def test_an_error_keeps_its_status_without_a_reader():
    assert run("stderr", "main", "no-such-command") == (2, b"")
    assert run("stderr", "main") == (141, b"")  # click itself prints the help
