"""Skips tests that need IPv6, which some containers lack."""

import socket

import pytest


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="requires the loopback address ::1")
