"""tests/isolation.py, which keeps the tests on loopback.

The programs here run only inside its namespace, and use addresses and names that are reserved for documentation.
"""

import functools
import os
import socket
import subprocess
import sys

import pytest

from tests import isolation
from tests.prerequisites import missing

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="requires Linux")]

ISOLATED = [sys.executable, isolation.__file__]
CAP_SETFCAP = 31
QUERY = bytes(12) + b"\x04node\x07invalid\x00\x00\x01\x00\x01"


@functools.cache
def can_isolate():
    return subprocess.run([*ISOLATED, "true"], capture_output=True).returncode == 0


def isolated(program):
    if not can_isolate():
        missing("requires unprivileged user namespaces, iproute2 and /dev/net/tun")
    command = [*ISOLATED, sys.executable, "-c", f"from socket import *\n{program}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("program", "reported"),
    [
        ("s = socket(); s.setblocking(False); s.connect_ex(('192.0.2.1', 7101))", "TCP to 192.0.2.1 port 7101"),
        ("socket(type=SOCK_DGRAM).sendto(b'', ('192.0.2.1', 9)); exit(5)", "UDP to 192.0.2.1 port 9"),
        (f"socket(type=SOCK_DGRAM).sendto({QUERY}, ('192.0.2.1', 53))", "'node.invalid'"),
        (f"socket(type=SOCK_DGRAM).sendto({QUERY}, ('127.0.0.53', 53))", "'node.invalid'"),
    ],
    ids=["connection", "datagram", "lookup", "lookup through a local resolver"],
)
def test_a_packet_beyond_loopback_fails_the_command(program, reported):
    done = isolated(program)
    [line] = done.stderr.splitlines()
    assert done.returncode == 1 and reported in line


def test_an_ipv6_packet_is_reported():
    done = isolated("socket(AF_INET6, SOCK_DGRAM).sendto(b'', ('2001:db8::1', 9))")
    if "OSError" in done.stderr:
        pytest.skip("requires IPv6")
    assert done.returncode == 1 and "UDP to 2001:db8::1 port 9" in done.stderr


@pytest.mark.parametrize("status", [0, 5])
def test_loopback_is_private_and_the_exit_status_is_passed_on(status):
    with socket.create_server(("127.0.0.1", 0)) as outside:
        address = outside.getsockname()
        done = isolated(f"server = create_server({address}); create_connection({address}); exit({status})")
    assert (done.returncode, done.stderr) == (status, "")


def test_the_command_keeps_its_user_and_gains_no_capability():
    status = isolated("print(open('/proc/self/status').read())").stdout
    fields = {name: values for name, *values in map(str.split, status.strip().splitlines())}
    assert int(fields["Uid:"][0]) == os.getuid()
    assert int(fields["CapEff:"][0], 16) == (1 << CAP_SETFCAP if os.getuid() == 0 else 0)


def test_the_command_can_create_its_own_namespaces():
    done = isolated(f"import subprocess; subprocess.run({[*ISOLATED, 'true']}, check=True)")
    assert (done.returncode, done.stderr) == (0, "")
