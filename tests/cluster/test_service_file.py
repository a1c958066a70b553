"""A node starts with only the address families that deploy/zraft.service allows.

Run as a script, this file applies that restriction and then executes the command in its arguments.
"""

import ctypes
import errno
import os
import platform
import re
import socket
import struct
import sys
from pathlib import Path

import pytest

from zraft.local.node import Node
from zraft.local.ports import PortReservation

SERVICE = Path(__file__).resolve().parents[2] / "deploy" / "zraft.service"
SOCKET_CALL = {"x86_64": 41, "aarch64": 198}.get(platform.machine())
FAMILIES = {"AF_UNIX": 1, "AF_INET": 2, "AF_INET6": 10, "AF_NETLINK": 16}
SECONDS = 20.0


def allow_only(families):
    """Restrict this process and its children to these address families, as systemd does; see seccomp(2)."""
    load, jump_if_equal, end = 0x20, 0x15, 0x06
    number_of_call, first_argument = 0, 16
    allowed, refused = 0x7FFF0000, 0x00050000 | errno.EAFNOSUPPORT
    steps = [(load, 0, 0, number_of_call), (jump_if_equal, 0, len(families) + 2, SOCKET_CALL)]
    steps += [(load, 0, 0, first_argument)]
    steps += [(jump_if_equal, len(families) - place, 0, family) for place, family in enumerate(families)]
    steps += [(end, 0, 0, refused), (end, 0, 0, allowed)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    header = struct.pack("HP", len(steps), ctypes.addressof(program))
    no_new_privileges, set_filter, filter_mode = 38, 22, 2
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    if prctl(no_new_privileges, 1, 0, 0, 0) or prctl(set_filter, filter_mode, header, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl")


class RestrictedNode(Node):
    def command(self):
        found = re.search(r"^RestrictAddressFamilies=(.+)$", SERVICE.read_text(), re.MULTILINE)
        families = ",".join(str(FAMILIES[name]) for name in found[1].split())
        return [sys.executable, __file__, families, *super().command()]


@pytest.mark.skipif(sys.platform != "linux" or SOCKET_CALL is None, reason="requires Linux on x86_64 or aarch64")
def test_the_service_file_allows_the_sockets_of_a_node(tmp_path, monkeypatch):
    ports = PortReservation()
    client, peer, http = (f"tcp://127.0.0.1:{ports.take()}" for _ in range(3))
    members = {"n1": {"client": client, "peer": peer}}
    node = RestrictedNode(tmp_path, {"node": "n1", "data_dir": "data", "cluster": members, "http": http})
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")  # the kernel chooses an abstract name
        manager.settimeout(SECONDS)
        monkeypatch.setenv("NOTIFY_SOCKET", manager.getsockname().replace(b"\0", b"@").decode())
        node.start()
        try:
            said = ""
            while "READY=1" not in said:
                said = manager.recv(4096).decode()
        except TimeoutError:
            pytest.fail(f"the node never became ready: {node.log()}")
        finally:
            node.kill()
            ports.close()


if __name__ == "__main__":
    allow_only([int(family) for family in sys.argv[1].split(",")])
    os.execv(sys.argv[2], sys.argv[2:])
