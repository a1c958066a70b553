"""A client that takes its responses slowly keeps its connection, and one that has frozen or gone loses it."""

import socket
import time

import pytest
import zmq

from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import MIB, Scene, needs_counters
from zraft.net import options
from zraft.ports.connection import BorrowedSocket

pytestmark = [pytest.mark.slow, needs_counters]

TIMEOUT_SECONDS = 1.5
IP_MINTTL = 21


@pytest.fixture
def backlog(context, monkeypatch):
    """A port, a client whose receive window has closed, as at a proxy with a slow far side, and its name there."""
    monkeypatch.setitem(options._OPTIONS, zmq.TCP_MAXRT, int(TIMEOUT_SECONDS * 1000))
    monkeypatch.setattr("zraft.ports.connection.TCP_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    monkeypatch.setattr("zraft.ports.guard.STALL_CHECK_SECONDS", 0.05)
    with Scene(context, has_auth=False) as scene:
        client = scene.client(rcvhwm=1, rcvbuf=32_768)
        sender = scene.sender_of(client)
        for _ in range(8):
            scene.port.send(sender, bytes(MIB))
        yield scene.port, client, sender


def test_a_client_that_keeps_asking_gets_all_of_its_responses(backlog):
    port, client, sender = backlog
    ends_at = time.monotonic() + 2 * TIMEOUT_SECONDS
    while time.monotonic() < ends_at:
        client.send(b"ping", zmq.NOBLOCK)
        time.sleep(0.05)
    assert [client.poll(20_000) and len(client.recv()) for _ in range(8)] == [MIB] * 8
    assert port.is_connected(sender)


def test_a_frozen_client_is_disconnected(backlog, caplog):
    port, _, sender = backlog
    eventually(lambda: not port.is_connected(sender))
    eventually(lambda: "it has stopped reading its responses" in caplog.text)


@pytest.mark.thorough
def test_a_client_that_vanishes_after_a_backlog_is_disconnected(backlog):
    port, client, sender = backlog
    descriptor = client.recv(copy=False).get(zmq.SRCFD)
    eventually(lambda: port._guard.by_identity[sender]._had_backlog)
    for _ in range(7):
        client.recv()
    BorrowedSocket(descriptor).setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)  # drops all incoming packets
    port.send(sender, b"lost")
    eventually(lambda: not port.is_connected(sender))
