"""Connection limits: the oldest connections are served, and the rest get an error or cannot connect."""

import time

import zmq

from tests.unit.bus.host_bench import take_frames
from tests.unit.eventually import eventually
from zraft.bus import admission
from zraft.bus.ports import RouterPort


class Clients:
    """Clients of a port with a limit of four. Each response says whether the client is within the limit."""

    def __init__(self, context):
        self.context = context
        self.port = RouterPort(context, "tcp://127.0.0.1:0", "client", 10, connections=4)
        take_frames(self.port)

    def connect(self):
        client = self.context.socket(zmq.DEALER)
        client.linger = 0
        client.reconnect_ivl_max = 50
        client.connect(self.port.endpoints[0])
        return client

    def answer(self):
        for connection, _ in take_frames(self.port):
            self.port.send(connection, b"busy" if connection in self.port.surplus_connections else b"served")

    def ask(self, client, seconds=10.0):
        """Return the response, or b"" if there is none."""
        client.send(b"?")
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.answer()
            if client.poll(10):
                return client.recv()
        return b""


def test_one_client_over_the_limit_is_rejected_and_logged(context, caplog):
    clients = Clients(context)
    clients.port.close()
    clients.port = RouterPort(context, "tcp://127.0.0.1:0", "client", 10, connections=16)
    take_frames(clients.port)
    first = [clients.connect() for _ in range(16)]
    assert [clients.ask(client) for client in first] == [b"served"] * 16
    assert clients.ask(clients.connect()) == b"busy"
    assert "the client port has 16 connections, the maximum for the open file limit" in caplog.text
    clients.port.close()


def test_a_rejected_client_is_served_after_others_disconnect(context, monkeypatch):
    monkeypatch.setattr(admission, "REFUSED_SECONDS", 5.0)  # the steps below can be slow on a busy machine
    clients = Clients(context)
    first = [clients.connect() for _ in range(4)]
    assert [clients.ask(client) for client in first] == [b"served"] * 4
    late = clients.connect()
    assert clients.ask(late) == b"busy"
    assert [clients.ask(client) for client in first] == [b"served"] * 4
    later = clients.connect()
    assert clients.ask(later, 0.3) == b"", "there is no room even to tell it"
    assert clients.ask(later) in (b"", b"busy"), "the one before it had its time"
    first.pop().close()
    first.pop().close()
    eventually(lambda: clients.ask(late, 0.5) == b"served")
    eventually(lambda: clients.ask(later, 0.5) == b"served")
    clients.port.close()


def test_connections_are_blocked_until_the_node_is_up(context):
    port = RouterPort(context, "tcp://127.0.0.1:0", "client", 10, connections=4)
    client = context.socket(zmq.DEALER)
    client.immediate = 1
    client.connect(port.endpoints[0])
    assert not client.poll(300, zmq.POLLOUT)
    take_frames(port)
    assert client.poll(5_000, zmq.POLLOUT)
    port.close()


def test_a_burst_of_connections_is_trimmed(context):
    clients = Clients(context)
    crowd = [clients.connect() for _ in range(40)]
    time.sleep(0.3)  # lets libzmq accept them before the port is polled
    for client in crowd:
        client.send(b"?", zmq.NOBLOCK)
    deadline = time.monotonic() + 1
    while time.monotonic() < deadline:
        clients.answer()
    answers = [client.recv() for client in crowd if client.poll(0)]
    assert answers.count(b"served") == 4 and answers.count(b"busy") <= 2
    clients.port.close()


def test_an_auth_failure_is_reported_when_its_events_are_read_separately(context):
    told = []
    router = context.socket(zmq.ROUTER)
    door = admission.Admission(context, router, 4, told.append)
    door.close()
    gone = 1_000_000  # no open file has this number
    door._on_event(zmq.EVENT_ACCEPTED, gone)
    door._on_event(zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, 0)
    assert told == []
    door._on_event(zmq.EVENT_DISCONNECTED, gone)
    assert told == [""]
