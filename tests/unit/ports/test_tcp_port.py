"""TcpPort on real connections: data transfer, half-closes, slow readers and resets."""

import selectors
import socket
import struct

import pytest

from tests.unit.ports.tcp_bench import WAIT_SECONDS, Bench
from zraft.net.listening import PortInUse
from zraft.ports import tcp
from zraft.ports.tcp import TcpPort


@pytest.fixture
def bench():
    bench = Bench()
    yield bench
    bench.close()


def receive_all(client):
    parts = []
    while data := client.recv(65536):
        parts.append(data)
    return b"".join(parts)


def test_bytes_in_and_out(bench):
    first, second = bench.connect(), bench.connect()
    first.sendall(b"one")
    second.sendall(b"two")
    frames = bench.drain_until(lambda frames: len(frames) == 2)
    numbers = {data: number for number, data in frames}
    assert set(numbers) == {b"one", b"two"}
    assert bench.port.send(numbers[b"two"], b"2") and bench.port.send(numbers[b"one"], b"1")
    assert (first.recv(9), second.recv(9)) == (b"1", b"2")


def test_a_half_closed_connection_still_gets_its_response(bench):
    client = bench.connect()
    client.sendall(b"question")
    client.shutdown(socket.SHUT_WR)
    assert bench.drain_until(lambda frames: (1, b"") in frames) == [(1, b"question"), (1, b"")]
    assert bench.port.drain(256) == [], "the end is told once"
    assert bench.port.is_open(1)
    assert bench.port.send(1, b"answer")
    bench.port.finish(1)
    assert receive_all(client) == b"answer"
    assert not bench.port.is_open(1)


def test_a_slow_reader_is_sent_nothing_more_until_it_reads(bench):
    client = bench.connect()
    client.sendall(b"x")
    bench.bytes_of(1)
    big = bytes(8_000_000)
    assert bench.port.send(1, big)
    assert not bench.port.send(1, b"more")
    bench.port.finish(1)
    received = 0
    while received < len(big):
        received += len(client.recv(1 << 20))
        bench.port.drain(256)
    assert client.recv(9) == b""
    assert not bench.port.is_open(1)


def test_a_reset_closes_only_that_connection(bench):
    first, second = bench.connect(), bench.connect()
    first.sendall(b"x")
    second.sendall(b"y")
    frames = bench.drain_until(lambda frames: len(frames) == 2)
    number = next(number for number, data in frames if data == b"x")
    first.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    first.close()
    assert bench.drain_until(lambda frames: frames) == [(number, b"")]
    assert not bench.port.is_open(number)
    assert bench.port.send(number, b"into the void")
    bench.port.finish(number)
    assert bench.port.send(3 - number, b"still here")
    assert second.recv(20) == b"still here"


@pytest.mark.parametrize("error", [OSError(113, "no route to host"), ConnectionResetError(), TimeoutError()])
def test_a_socket_error_closes_the_connection_without_stopping_the_node(bench, error):
    """An OSError that came out of a port would be fatal (`bus.delivery.FATAL_ERRORS`)."""
    client = bench.connect()
    client.sendall(b"x")
    bench.bytes_of(1)

    class Failing:
        def __init__(self, real):
            self.fileno, self.close = real.fileno, real.close

        def recv(self, size):
            raise error

        send = recv

    connection = bench.port._connections[1]
    connection.socket = Failing(connection.socket)
    client.sendall(b"y")
    assert bench.drain_until(lambda frames: frames) == [(1, b"")]
    assert not bench.port.is_open(1)


def test_a_spurious_wakeup_is_not_eof(bench, monkeypatch):
    client = bench.connect()
    client.sendall(b"x")
    bench.bytes_of(1)
    monkeypatch.setattr(bench.port, "_read", lambda number, connection: None)
    client.sendall(b"y")
    with selectors.DefaultSelector() as selector:
        selector.register(bench.descriptor, selectors.EVENT_READ)
        assert selector.select(WAIT_SECONDS)
    assert bench.port.drain(256) == []
    monkeypatch.undo()
    assert bench.bytes_of(1) == b"y"


def test_connections_beyond_the_limit_wait(bench, monkeypatch):
    monkeypatch.setattr(bench.port, "_max_connections", 2)
    monkeypatch.setattr(tcp, "FIRST_REQUEST_SECONDS", 600.0)
    for number in range(3):
        bench.connect().sendall(b"%d" % number)
    frames = bench.drain_until(lambda frames: len(frames) == 2)
    assert {data for _, data in frames} == {b"0", b"1"}
    assert bench.port.drain(256) == []
    bench.port.finish(frames[0][0])
    assert [data for _, data in bench.drain_until(lambda frames: frames)] == [b"2"]


def test_the_newest_connection_can_evict_the_oldest():
    bench = Bench(newest_first=True, connections=2)
    clients = [bench.connect() for _ in range(3)]
    clients[2].sendall(b"x")
    assert sorted(bench.drain_until(lambda frames: len(frames) == 2)) == [(1, b""), (3, b"x")]
    assert clients[0].recv(9) == b""
    assert bench.port.is_open(2) and bench.port.is_open(3)
    bench.close()


def test_a_response_arrives_while_the_client_is_still_sending(bench):
    client = bench.connect()
    client.sendall(b"question")
    bench.bytes_of(8)
    bench.port.send(1, b"answer")
    bench.port.finish(1)
    for _ in range(20):
        client.sendall(bytes(1000))
        assert bench.port.drain(256) == [], "nobody is told of it"
    assert receive_all(client) == b"answer"
    client.close()
    bench.drain_until(lambda _: not bench.port._lingering)


def test_lingering_connections_are_limited_in_number_and_input(bench, monkeypatch):
    monkeypatch.setattr(tcp, "MAX_LINGERING", 2)
    monkeypatch.setattr(tcp, "MAX_IGNORED_BYTES", 1000)
    for number in (1, 2, 3):
        bench.connect().sendall(b"question")
        bench.bytes_of(8, number)
        bench.port.finish(number)
    assert list(bench.port._lingering) == [2, 3]
    bench.clients[1].sendall(bytes(2000))
    bench.drain_until(lambda _: list(bench.port._lingering) == [3])


def test_an_actor_restart_closes_its_connections(bench):
    client = bench.connect()
    client.sendall(b"x")
    bench.bytes_of(1)
    bench.port.drop_all()
    assert client.recv(9) == b""
    again = bench.connect()
    again.sendall(b"y")
    assert bench.drain_until(lambda frames: frames) == [(2, b"y")], "no number means two connections"


def test_an_address_in_use_raises_a_clear_error(bench):
    with pytest.raises(PortInUse, match="json address tcp://127.0.0.1:[0-9]+ is in use: "):
        TcpPort().bind(f"tcp://127.0.0.1:{bench.address[1]}")


def test_the_longest_stalled_reader_is_closed_when_too_much_is_unsent(bench, monkeypatch):
    response = bytes(32 * 1024 * 1024)  # far more than the kernel buffers
    monkeypatch.setattr(tcp, "MAX_UNSENT_BYTES", 2 * len(response))
    for number in (1, 2, 3, 4):
        bench.connect().sendall(b"x")
        bench.bytes_of(1, number)
        bench.port.send(number, b"small" if number == 1 else response)
    assert [bench.port.is_open(number) for number in (1, 2, 3, 4)] == [True, False, True, True]
