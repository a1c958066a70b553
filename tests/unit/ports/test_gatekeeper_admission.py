"""A connection is admitted only while the port's actor is reading, and each frame is matched with its connection."""

import socket

import pytest
import zmq

from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import is_closed
from zraft.ports.connection import Connection
from zraft.ports.gatekeeper import Gatekeeper


def test_a_stalled_actor_gets_no_new_clients(scene):
    watched = []
    scene.port.watch(watched.append)
    wakeup = zmq.Poller()
    wakeup.register(watched[0], zmq.POLLIN)
    client = scene.connect()
    eventually(lambda: scene.authenticate() or wakeup.poll(1))
    assert not client.poll(100, zmq.POLLOUT)
    scene.serve()
    assert client.poll(10_000, zmq.POLLOUT)
    assert not wakeup.poll(0)


def test_new_clients_wait_until_the_input_of_closed_connections_is_read(scene):
    first = scene.client(linger=10_000)
    sender = scene.sender_of(first)
    for _ in range(500):
        first.send(b"left behind")
    first.close()
    eventually(lambda: not scene.port.is_connected(sender))
    client, frames = scene.connect(), []
    while len(frames) < 50:
        scene.authenticate()
        frames += scene.port.drain(1)
        assert not client.poll(2, zmq.POLLOUT)
    eventually(lambda: scene.authenticate() or frames.extend(scene.port.drain(100)) or client.poll(1, zmq.POLLOUT))
    assert frames == [(sender, b"left behind")] * 500


def test_a_late_frame_is_not_attributed_to_the_next_connection_with_its_descriptor(scene):
    first, witness = scene.client(linger=10_000), scene.client()
    assert scene.is_served(witness)
    guard = scene.port._guard
    descriptors = set(guard._by_descriptor)
    with socket.socket() as second:  # created now, so that the descriptors of the first connection stay free
        first.send(b"late")
        first.close()
        eventually(lambda: len(guard._by_descriptor) == 1)
        (descriptor,) = descriptors - set(guard._by_descriptor)
        with pytest.MonkeyPatch.context() as patch:
            second.connect(("127.0.0.1", int(scene.port.endpoints[0].rpartition(":")[2])))
            eventually(lambda: len(guard._by_descriptor) == 2)
            patch.setitem(guard._by_descriptor, descriptor, next(iter(guard.slots.handshaking)))
            ((sender, frame),) = scene.port.drain(10)
        assert frame == b"late" and not scene.port.is_connected(sender)


def test_a_reused_descriptor_is_not_shut_down():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as first, socket.socket() as second:
        port = server.getsockname()[1]
        first.connect(server.getsockname())
        second.connect(server.getsockname())
        with server.accept()[0] as accepted:
            with pytest.raises(OSError):
                Connection(accepted.fileno(), 1, [port + 1])
            connection = Connection(accepted.fileno(), 1, [port])
        with server.accept()[0] as successor:
            assert successor.fileno() == connection.descriptor
            connection.disconnect()
            successor.sendall(b"still open")
            assert second.recv(100) == b"still open"


@pytest.mark.parametrize("scene", [False], indirect=True)
def test_a_client_may_reconnect_with_the_routing_id_that_it_chose(scene):
    for _ in range(3):
        client = scene.client(routing_id=b"mine")
        assert scene.is_served(client) and scene.port.is_connected(b"mine")
        client.close()
        eventually(lambda: scene.serve() or not scene.port.is_connected(b"mine"))


def test_the_late_end_of_a_connection_does_not_affect_its_successor_with_the_same_routing_id(scene):
    first, second = scene.client(), scene.client()
    sender = scene.sender_of(first)
    guard = scene.port._guard
    _, successor = guard._by_descriptor.values()
    guard.identify(guard.by_identity.copy().popitem()[0], successor.descriptor, successor.serial, True)
    first.close()
    eventually(lambda: len(guard.slots) == 1)
    assert scene.port.is_connected(sender)
    second.close()
    eventually(lambda: not scene.port.is_connected(sender))


def test_a_multipart_message_is_dropped(scene):
    client = scene.client()
    client.send_multipart([b"", b"one", b"two"])
    assert scene.is_served(client) and scene.port.surplus_parts == 1


def test_a_client_with_an_old_zmtp_version_is_disconnected(scene):
    program = scene.raw()
    program.sendall(b"\xff" + bytes(8) + b"\x7f\x01\x05" + b"\0\0" + b"\0\x05hello")  # ZMTP 2.0
    eventually(lambda: is_closed(program))
    assert scene.port.drain(10) == []


def test_clients_are_admitted_after_an_error_in_the_gatekeeper(scene, monkeypatch, caplog):
    def fail(gatekeeper):
        raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr(Gatekeeper, "_sweep", fail)
        eventually(lambda: "MemoryError" in caplog.text)
    assert scene.is_served(scene.client())
