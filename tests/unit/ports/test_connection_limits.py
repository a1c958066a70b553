"""On a full port, idle and unauthenticated connections give way to working ones, and the rest get an error."""

import os
import socket
from contextlib import closing

import pytest

from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import LIMIT, MIB, SPARE, is_closed, is_disconnected, needs_counters
from tests.unit.ports.tcp_bench import Bench
from zraft.ports import guard, slots, tcp
from zraft.ports.connection import BorrowedSocket


@pytest.fixture
def accept_queues(monkeypatch):
    """Record the lengths that the accept queue should get. A short one would make these tests wait for TCP."""
    lengths = []
    monkeypatch.setattr(BorrowedSocket, "listen", lambda listener, length: lengths.append(length))
    return lengths


def fill(scene):
    clients = [scene.client() for _ in range(LIMIT)]
    assert all(map(scene.is_served, clients))
    return clients


def test_a_client_over_the_limit_is_rejected_until_another_disconnects(scene, caplog):
    first, late = fill(scene), scene.client()
    assert not scene.is_served(late)
    assert f"client port has {LIMIT} connections" in caplog.text and "ulimit -n" in caplog.text
    later = scene.client()
    assert not scene.is_served(later) and all(map(scene.is_served, first))
    first[0].close()
    eventually(lambda: scene.is_served(late))
    assert not scene.is_served(later)


def test_rejected_clients_make_way_so_that_others_get_the_error_too(scene, monkeypatch, accept_queues):
    monkeypatch.setattr(slots, "REJECTED_SECONDS", 600)
    first, rejected = fill(scene), [scene.client() for _ in range(SPARE)]
    assert not any(map(scene.is_served, rejected))
    newcomer = scene.raw()
    eventually(lambda: is_closed(newcomer))
    assert not any(map(is_disconnected, rejected))
    monkeypatch.setattr(slots, "REJECTED_SECONDS", 0)
    eventually(lambda: all(map(is_disconnected, rejected)))
    assert not scene.is_served(scene.client()) and all(map(scene.is_served, first))
    assert len(scene.port.surplus_connections) == 1


@needs_counters
def test_unauthenticated_connections_displace_no_client(scene, accept_queues):
    active, silent = scene.client(), scene.client()
    assert scene.is_served(active)
    for _ in range(3 * LIMIT):
        scene.raw()
    assert all(map(scene.is_served, (scene.client(), active, silent)))


@pytest.mark.thorough
def test_the_busiest_address_is_trimmed_while_the_actor_is_stalled(scene, accept_queues):
    try:
        other = scene.raw("127.0.0.2")
    except OSError:
        pytest.skip("this system has only one loopback address")
    crowd = [scene.raw() for _ in range(3 * LIMIT)]
    eventually(lambda: sum(not is_closed(connection) for connection in crowd) == LIMIT + SPARE - 1)
    assert not is_closed(other)


@pytest.mark.thorough
def test_the_accept_queue_is_short_only_while_connections_are_evicted(scene, monkeypatch, accept_queues):
    monkeypatch.setattr(guard, "FULL_SECONDS", 0.1)
    fill(scene)
    assert accept_queues == []
    for _ in range(SPARE + 1):
        scene.raw()
    eventually(lambda: accept_queues == [guard.FULL_ACCEPT_QUEUE, LIMIT])


@needs_counters
def test_handshakes_have_a_limit_of_their_own(scene, monkeypatch, accept_queues):
    monkeypatch.setattr(slots, "MAX_HANDSHAKES", 2)
    clients = [scene.client() for _ in range(4)]
    crowd = [scene.raw() for _ in range(5)]
    eventually(lambda: list(map(is_closed, crowd)) == [True, True, True, False, False])
    assert all(map(scene.is_served, [*clients, scene.client()]))


def test_clients_that_never_send_give_way(scene, accept_queues):
    active = scene.client()
    assert scene.is_served(active)
    for _ in range(2 * LIMIT):
        scene.client()
    assert scene.is_served(scene.client()) and scene.is_served(active)


def test_idle_clients_give_way_only_to_a_rejected_one(scene, monkeypatch):
    monkeypatch.setattr(slots, "IDLE_SECONDS", 600)
    first, late = fill(scene), scene.client()
    assert not scene.is_served(late)
    monkeypatch.setattr(slots, "IDLE_SECONDS", 0)
    eventually(lambda: scene.is_served(late))
    eventually(lambda: is_disconnected(first[0]))
    assert all(map(scene.is_served, first[1:]))


def test_a_client_is_idle_only_after_a_long_time_without_frames():
    class Connection:
        address, frames_read, bytes_queued = "here", 0, 0

    busy, watcher, idle, late = connections = [Connection() for _ in range(4)]
    port = slots.Slots(3, lambda connection: True)
    for connection in connections:
        port.add(connection)
        port.on_first_frame(connection, True)
    assert port.rejected == {late}
    assert list(port.find_idle(100)) == []
    busy.frames_read = watcher.bytes_queued = late.frames_read = 1
    assert list(port.find_idle(100 + slots.IDLE_SECONDS - 1)) == []
    assert list(port.find_idle(100 + slots.IDLE_SECONDS)) == [idle]


def greeting(mechanism):
    return (b"\xff" + bytes(8) + b"\x7f\x03\x00" + mechanism).ljust(64, b"\0")


def send_large_handshake(scene, connection):
    header = b"\x06" + MIB.to_bytes(8, "big")
    connection.sendall(greeting(b"CURVE" if scene.credentials else b"NULL") + header + bytes(20_000))


@needs_counters
def test_a_large_handshake_is_not_buffered(scene, caplog):
    connection = scene.raw()
    send_large_handshake(scene, connection)
    eventually(lambda: is_closed(connection) and "handshake" in caplog.text)


@needs_counters
def test_a_large_first_request_is_not_taken_for_a_handshake(scene):
    client, witness = scene.client(), scene.raw()
    client.send(bytes(MIB))
    send_large_handshake(scene, witness)
    eventually(lambda: is_closed(witness))  # so there was a sweep
    eventually(lambda: scene.serve() or client.poll(1))


@pytest.mark.parametrize("scene", [True], indirect=True)
def test_a_client_without_credentials_is_counted_and_logged(scene, caplog):
    scene.raw().close()
    connection = scene.raw()
    assert scene.is_served(scene.client())
    connection.sendall(greeting(b"NULL"))
    eventually(lambda: "127.0.0.1" in caplog.text and "credentials" in caplog.text)
    assert scene.port.auth_failures == 1


def test_a_borrowed_descriptor_stays_open_and_blocking():
    with socket.socket() as owner:
        assert BorrowedSocket(owner.fileno()).getsockname() == owner.getsockname()
        assert os.get_blocking(owner.fileno())


@pytest.mark.parametrize("newest_first", [False, True], ids=["json", "http"])
def test_an_incomplete_request_gives_way_but_a_running_one_does_not(monkeypatch, newest_first):
    monkeypatch.setattr(tcp, "FIRST_REQUEST_SECONDS", 0.0)
    with closing(Bench(connections=2, newest_first=newest_first)) as bench:
        bench.port.is_busy = {1}.__contains__
        for number in (1, 2, 3):
            bench.connect().sendall(b"x")
            bench.bytes_of(1, number)
        assert [bench.port.is_open(number) for number in (1, 2, 3)] == [True, False, True]
