"""Distinguishing black-holed TCP connections from slow ones."""

import os
import socket
import sys
import time
from contextlib import suppress

import pytest

from tests.loopback import needs_ipv6
from tests.unit.eventually import eventually
from zraft.flow.tcp_progress import Progress
from zraft.net import connections as module
from zraft.net.connections import TcpConnection

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="requires Linux")]

IP_MINTTL = 21
LONG_AGO_MS = 60_000


@pytest.fixture
def ends():
    """Both ends of a connection that has been used in both directions, and its monitor."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        accepted, _ = server.accept()
        with client, accepted:
            client.sendall(b"?")
            accepted.sendall(accepted.recv(1))
            client.recv(1)
            yield client, accepted, TcpConnection(client.fileno(), "127.0.0.1", str(server.getsockname()[1]))


def drop_incoming_packets(connection):
    """Require a higher TTL than any packet has. Unlike a socket filter, this needs no privilege."""
    connection.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)


def fill(client):
    client.setblocking(False)
    with suppress(BlockingIOError):
        while True:
            client.send(bytes(1 << 20))


@pytest.mark.parametrize(("size", "seconds"), [(10, 2), pytest.param(20_000, 4, marks=pytest.mark.thorough)])
def test_a_black_hole_is_detected(ends, size, seconds):
    """A large transfer gets more time, because the network may be dropping only large packets."""
    client, other, connection = ends
    begun = time.monotonic()
    client.sendall(b"?")
    other.sendall(other.recv(1))
    client.recv(1)
    drop_incoming_packets(other)
    client.sendall(bytes(size))
    eventually(lambda: connection.progress().is_black_holed)
    assert time.monotonic() > begun + seconds - 0.1
    client.close()
    assert connection.progress() == Progress(), "the descriptor may be another file's now"


def test_a_connection_to_another_address_is_left_alone(ends):
    client, _, _ = ends
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 4_000)
    reused = TcpConnection(client.fileno(), "127.0.0.1", "1")
    reused.take_over_timeout()
    assert (reused.progress(), client.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)) == (Progress(), 4_000)


@needs_ipv6
def test_an_address_may_be_spelled_in_any_way():
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("::1", port)) as client, server.accept()[0] as other:
            other.sendall(b"x")
            client.sendall(client.recv(1))
            assert TcpConnection(client.fileno(), "0:0::0001%lo", port).progress() != Progress()


def test_without_the_timeout_a_closed_connection_delivers_nothing_later(ends):
    """Or a write of a client that has given up and exited could arrive minutes later."""
    client, other, connection = ends
    fill(client)
    connection.take_over_timeout()
    client.close()
    with pytest.raises(ConnectionResetError):
        while other.recv(1 << 20):
            pass


def test_sockets_of_other_libraries_stay_blocking(ends):
    """Python would make them non-blocking if the program has set a default socket timeout."""
    client, _, connection = ends
    socket.setdefaulttimeout(5)
    try:
        assert connection.progress() != Progress()
    finally:
        socket.setdefaulttimeout(None)
    assert os.get_blocking(client.fileno())


def test_sent_bytes_are_progress_only_while_more_wait_behind_them(ends):
    client, other, connection = ends
    time.sleep(0.3)
    client.sendall(b"the kernel of a frozen node acknowledges this")
    assert connection.progress().idle_seconds > 0.25 and not connection.progress().is_backlogged
    fill(client)
    eventually(lambda: connection.progress().idle_seconds > 1)
    assert connection.progress().is_backlogged and not connection.progress().is_black_holed
    eventually(lambda: other.recv(100_000) and not fill(client) and connection.progress().idle_seconds < 0.5)


def test_received_bytes_are_progress(ends):
    _, other, connection = ends
    eventually(lambda: connection.progress().idle_seconds > 0.3)
    eventually(lambda: other.send(b"x") and connection.progress().idle_seconds < 0.3)


def report_tcp_info(monkeypatch, **fields):
    """Imitate a kernel whose TCP_INFO has these fields, and zeros for the others."""
    info = module._INFO.pack(*module._Info(**{**dict.fromkeys(module._Info._fields, 0), **fields}))

    class Socket(module._socket.socket):
        def getsockopt(self, level, option, size):
            return info

    monkeypatch.setattr(module._socket, "socket", Socket)


BACKLOG = {"unsent_bytes": 50_000, "received_ms": LONG_AGO_MS}
STUCK = Progress(9, 0, is_backlogged=True, send_idle_seconds=9)
STATES = {
    "a long link": ({"timeout_us": 1_500_000}, Progress(0, 1.5)),
    "retransmitting": ({**BACKLOG, "retransmits": 2, "timeout_us": 9, "acked_ms": 9_000}, STUCK),
    "a closed window": ({**BACKLOG, "sent_ms": 9_000}, STUCK),
    "a closed window, and a watch": ({**BACKLOG, "sent_ms": 9_000, "received_ms": 0}, STUCK._replace(idle_seconds=0)),
    "no response to probes": ({**BACKLOG, "probes": 3, "acked_ms": 9_000}, STUCK._replace(is_black_holed=True)),
    "no route for a request": ({"unsent_bytes": 50, "probes": 3, "acked_ms": 3_000}, Progress(0, is_black_holed=True)),
    "keepalive behind a long queue": ({"probes": 3, "acked_ms": 3_000}, Progress(0)),
}


@pytest.mark.parametrize(("fields", "expected"), STATES.values(), ids=STATES)
def test_the_statistics_are_interpreted(ends, monkeypatch, fields, expected):
    report_tcp_info(monkeypatch, sent_bytes=1, received_bytes=1, **fields)
    assert ends[2].progress() == expected


def test_only_a_closed_window_counts_as_blocked():
    """On a long link, a retransmission may be on its way."""
    blocked = Progress(5, 0.2, is_backlogged=True, send_idle_seconds=5)
    assert blocked.is_blocked(4) and blocked.is_frozen(4)
    for change in ({"timeout_seconds": 0}, {"timeout_seconds": 2}, {"is_backlogged": False}):
        assert not blocked._replace(**change).is_blocked(4) and not blocked._replace(**change).is_frozen(4)


def test_received_bytes_show_that_the_other_end_runs_but_not_that_it_reads():
    receiving = Progress(0, 0.2, is_backlogged=True, send_idle_seconds=5)
    assert receiving.is_blocked(4) and not receiving.is_frozen(4)


@pytest.mark.parametrize("counters", [("sent_bytes", "received_bytes"), ("sent_bytes",), ("received_bytes",), ()])
def test_without_counters_nothing_is_concluded_and_the_kernel_keeps_its_timeout(ends, monkeypatch, counters):
    client, _, connection = ends
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 4_000)
    report_tcp_info(monkeypatch, retransmits=5, acked_ms=LONG_AGO_MS, **dict.fromkeys(counters, 1))
    connection.take_over_timeout()
    is_known = len(counters) == 2
    assert connection.progress() == (Progress(0, is_black_holed=True) if is_known else Progress())
    assert client.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == (0 if is_known else 4_000)
