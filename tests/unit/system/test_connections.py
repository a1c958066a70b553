"""Distinguishing black-holed TCP connections from slow ones."""

import os
import socket
import sys
import time
from unittest.mock import Mock

import pytest

from tests.unit.eventually import eventually
from zraft.system import connections as module
from zraft.system.connections import Connections

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="requires Linux")]

IP_MINTTL = 21


@pytest.fixture
def ends(monkeypatch):
    """Both ends of a connection, and its monitor."""
    monkeypatch.setattr(module, "_table", module._Table())
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        accepted, _ = server.accept()
        with client, accepted:
            connections = Connections("127.0.0.1", str(server.getsockname()[1]))
            connections.find()
            yield client, accepted, connections


def drop_incoming_packets(connection):
    """Require a higher TTL than any packet has. Unlike a socket filter, this needs no privilege."""
    connection.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)


def stays(connections):
    for _ in range(25):
        time.sleep(0.1)
        assert not connections.are_black_holed()


def test_a_black_hole_is_detected_after_two_seconds(ends):
    client, other, connections = ends
    client.sendall(b"arrives")
    assert not connections.are_black_holed()
    drop_incoming_packets(other)
    client.sendall(b"vanishes")
    begun = time.monotonic()
    while not connections.are_black_holed():
        assert time.monotonic() < begun + 10
        time.sleep(0.01)
    assert time.monotonic() > begun + 1.9
    client.close()
    assert not connections.are_black_holed(), "the descriptor may be another file's now"


def test_sockets_of_other_libraries_stay_blocking(ends):
    """Python would make them non-blocking if the program has set a default socket timeout."""
    client, other, connections = ends
    socket.setdefaulttimeout(5)
    try:
        assert not connections.are_black_holed()
    finally:
        socket.setdefaulttimeout(None)
    assert os.get_blocking(client.fileno()) and os.get_blocking(other.fileno())


@pytest.mark.thorough
def test_a_large_unacknowledged_transfer_gets_more_time(ends):
    """The network may be dropping only large packets."""
    client, other, connections = ends
    drop_incoming_packets(other)
    client.sendall(bytes(20_000))
    stays(connections)


def test_a_slow_reader_is_not_a_black_hole(ends):
    client, _, connections = ends
    client.setblocking(False)
    with pytest.raises(BlockingIOError):
        while True:
            client.send(bytes(1 << 20))
    stays(connections)


def test_clients_share_one_scan_and_one_inspection(ends, monkeypatch):
    host, port = ends[0].getpeername()
    opened = Mock(wraps=module._socket.socket)
    monkeypatch.setattr(module._socket, "socket", opened)
    monkeypatch.setattr(module, "monotonic", lambda: 0.0)
    for _ in range(400):
        connections = Connections(host, str(port))
        connections.find()
        assert not connections.are_black_holed()
    assert 0 < opened.call_count < 2 * len(os.listdir("/proc/self/fd"))


@pytest.mark.thorough
def test_a_connection_made_right_after_a_scan_is_found_by_the_next(ends):
    assert not ends[2].are_black_holed()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        connections = Connections("127.0.0.1", str(server.getsockname()[1]))
        connections.find()
        with server.accept()[0] as other:
            drop_incoming_packets(other)
            client.sendall(b"vanishes")
            eventually(connections.are_black_holed)
    assert not ends[2].are_black_holed()


def report_tcp_info(monkeypatch, info):
    """Imitate a kernel whose TCP_INFO has only zeros after `info`."""

    class Socket(module._socket.socket):
        def getsockopt(self, level, option, size):
            return info.ljust(size, b"\0")[:size]

    monkeypatch.setattr(module._socket, "socket", Socket)


def test_missing_counters_do_not_mean_that_bytes_have_just_arrived(ends, monkeypatch):
    client, other, connections = ends
    other.sendall(b"x")
    client.recv(1)
    assert connections.has_received(client.fileno(), 60_000)
    report_tcp_info(monkeypatch, b"")
    assert not connections.has_received(client.fileno(), 60_000)


@pytest.mark.parametrize(("sent_bytes", "is_black_holed"), [(10, True), (0, False)])
def test_missing_counters_do_not_mean_that_only_a_small_packet_is_lost(ends, monkeypatch, sent_bytes, is_black_holed):
    report_tcp_info(monkeypatch, module._INFO.pack(5, 10_000, 0, sent_bytes, 0))
    assert ends[2].are_black_holed() is is_black_holed
