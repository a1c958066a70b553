"""Idle and unauthenticated connections give way to working ones, and a port's queues are bounded in bytes."""

import select
import socket
from contextlib import ExitStack, closing, suppress

import pytest
import zmq

from tests.unit.bus.host_bench import take_frames
from tests.unit.bus.tcp_bench import Bench
from tests.unit.eventually import eventually
from zraft.bus import admission, tcp_port
from zraft.bus.ports import RouterPort
from zraft.bus.zap_port import ZapPort
from zraft.net import options
from zraft.net.curve import ClientSecurity, ServerSecurity, new_pair

LIMIT, SPARE = 16, 3
MIB = 1024 * 1024


class Scene(ExitStack):
    """A port that echoes frames, but only while the test calls `serve`."""

    def __init__(self, context, has_auth):
        super().__init__()
        self.context = context
        pair = new_pair()
        self.zap = self.enter_context(closing(ZapPort(context)))
        self.credentials = ClientSecurity(new_pair(), pair.public) if has_auth else None
        security = ServerSecurity(pair, "clients") if has_auth else None
        self.port = RouterPort(context, "tcp://127.0.0.1:0", "client", 200, connections=LIMIT, security=security)
        self.callback(self.port.close)
        self.serve()

    def serve(self):
        for request in self.zap.drain(100):
            self.zap.answer(request, True)
        for sender, frame in take_frames(self.port):
            self.port.send(sender, b"busy" if sender in self.port.surplus_connections else frame[:10])

    def raw(self, source="127.0.0.1"):
        address = ("127.0.0.1", int(self.port.endpoints[0].rpartition(":")[2]))
        return self.enter_context(socket.create_connection(address, 10, (source, 0)))

    def client(self, **settings):
        """Return a connected client that never reconnects."""
        client = self.enter_context(self.context.socket(zmq.DEALER))
        for name, value in {"linger": 0, "immediate": 1, "reconnect_ivl": -1, **settings}.items():
            setattr(client, name, value)
        if self.credentials:
            self.credentials.apply(client)
        client.connect(self.port.endpoints[0])
        eventually(lambda: self.serve() or client.poll(5, zmq.POLLOUT))
        return client

    def is_served(self, client):
        client.send(b"echo", zmq.NOBLOCK)
        eventually(lambda: self.serve() or client.poll(5))
        return client.recv() == b"echo"


def is_closed(connection):
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))


@pytest.fixture(params=[False, True], ids=["plain", "curve"])
def scene(request, context, monkeypatch):
    monkeypatch.setitem(options._OPTIONS, zmq.HANDSHAKE_IVL, 0)  # so that only admission control closes connections
    with Scene(context, request.param) as scene:
        yield scene


def test_unauthenticated_connections_displace_no_client(scene):
    active, silent = scene.client(), scene.client()
    assert scene.is_served(active)
    for _ in range(3 * LIMIT):
        scene.raw()
    assert all(map(scene.is_served, (scene.client(), active, silent)))


def test_the_busiest_address_is_trimmed_while_the_actor_is_stalled(scene):
    other = scene.raw("127.0.0.2")
    crowd = [scene.raw() for _ in range(3 * LIMIT)]
    eventually(lambda: sum(not is_closed(connection) for connection in crowd) == LIMIT + SPARE - 1)
    assert not is_closed(other)


def test_clients_that_never_send_give_way(scene):
    active = scene.client()
    assert scene.is_served(active)
    for _ in range(2 * LIMIT):
        scene.client()
    assert scene.is_served(scene.client()) and scene.is_served(active)


def test_clients_that_became_idle_give_way(scene, monkeypatch):
    monkeypatch.setattr(admission, "IDLE_MS", 600_000)
    assert all(scene.is_served(scene.client()) for _ in range(LIMIT))
    late = scene.client()
    assert not scene.is_served(late)
    monkeypatch.setattr(admission, "IDLE_MS", 100)
    eventually(lambda: scene.is_served(late))


@pytest.mark.parametrize("scene", [True], indirect=True)
def test_a_large_handshake_is_not_buffered(scene, caplog):
    connection = scene.raw()
    greeting = (b"\xff" + bytes(8) + b"\x7f\x03\x00CURVE").ljust(64, b"\0")
    connection.sendall(greeting + b"\x06" + MIB.to_bytes(8, "big") + bytes(20_000))
    eventually(lambda: is_closed(connection) and "its handshake is too large" in caplog.text)


def test_the_receive_queue_of_a_stalled_actor_is_bounded(scene, monkeypatch):
    monkeypatch.setattr(admission, "MAX_QUEUED_BYTES", 2 * MIB)
    light, heavy = scene.client(), scene.client()
    for _ in range(4):  # frames that were read do not count
        heavy.send(bytes(MIB))
        eventually(lambda: scene.serve() or heavy.poll(5))
        heavy.recv()
    with suppress(zmq.Again):
        for _ in range(4):
            heavy.send(bytes(MIB), zmq.NOBLOCK)
    eventually(lambda: not heavy.poll(0) and not heavy.poll(0, zmq.POLLOUT))
    with pytest.raises(TimeoutError):
        socket.create_connection(("127.0.0.1", int(scene.port.endpoints[0].rpartition(":")[2])), 0.1)
    assert scene.is_served(light) and scene.is_served(scene.client())


def test_responses_to_a_client_that_does_not_read_are_bounded(scene, monkeypatch):
    monkeypatch.setattr(admission, "MAX_QUEUED_BYTES", 2 * MIB)
    slow = scene.client(rcvhwm=1, rcvbuf=65536)
    slow.send(b"?")
    frames = []
    eventually(lambda: frames.extend(take_frames(scene.port)) or frames)
    for _ in range(50):
        scene.port.send(frames[0][0], bytes(MIB))
    assert scene.is_served(scene.client())
    sizes = []
    while 0 not in sizes:
        if slow.poll(50):
            sizes.append(len(slow.recv()))
        else:
            scene.port.send(frames[0][0], b"")  # arrives once the queue has room again
    assert 2 <= sizes.count(MIB) <= 10
    assert scene.port.is_connected(frames[0][0])
    slow.close()
    eventually(lambda: not scene.port.is_connected(frames[0][0]))


@pytest.mark.parametrize("newest_first", [False, True], ids=["json", "http"])
def test_an_incomplete_request_gives_way_but_a_running_one_does_not(monkeypatch, newest_first):
    monkeypatch.setattr(tcp_port, "FIRST_REQUEST_SECONDS", 0.0)
    with closing(Bench(connections=2, newest_first=newest_first)) as bench:
        bench.port.is_busy = {1}.__contains__
        for number in (1, 2, 3):
            bench.connect().sendall(b"x")
            bench.bytes_of(1, number)
        assert [bench.port.is_open(number) for number in (1, 2, 3)] == [True, False, True]
