"""A port bounds its unread input and measures its unsent output, from the kernel's byte counters."""

from contextlib import suppress
from itertools import count

import pytest
import zmq

from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import MIB, is_closed, is_disconnected, needs_counters
from zraft.flow.limits import MAX_UNREAD_BYTES
from zraft.ports import guard, router, slots
from zraft.ports.connection import BorrowedSocket, Counters
from zraft.ports.guard import Guard
from zraft.ports.input_limit import InputLimit
from zraft.ports.send_queues import SendQueues


def send_until_disconnected(client, frame, times):
    with suppress(zmq.Again):
        for _ in range(times):
            client.send(frame, zmq.NOBLOCK)
    eventually(lambda: is_disconnected(client))


@needs_counters
def test_the_largest_sender_to_a_stalled_actor_is_disconnected(scene, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_UNREAD_PER_CONNECTION", 3 * MIB)
    light, heavy = scene.client(), scene.client()
    for _ in range(2):  # the second time, the first one's input has been read and no longer counts
        for _ in range(4):  # frames that were read do not count
            heavy.send(bytes(MIB))
            eventually(lambda: scene.serve() or heavy.poll(1))  # noqa: B023
            heavy.recv()
        light.send(bytes(MIB // 2))
        send_until_disconnected(heavy, bytes(MIB), 5)
        frames = []
        eventually(lambda: frames.extend(scene.port.drain(10)) or bytes(MIB // 2) in dict(frames).values())  # noqa: B023
        heavy = scene.client()
        assert scene.is_served(light) and scene.port._guard.abandoned_bytes == 0


def test_the_long_backlog_of_a_closed_connection_is_discarded(scene, monkeypatch):
    """New connections wait until it is gone. A client may still send a few requests and leave."""
    monkeypatch.setattr(router, "MAX_ABANDONED_FRAMES", 20)
    for sent, delivered in (50, 20), (5, 5), (50, 20):
        client = scene.client(linger=10_000)
        sender = scene.sender_of(client)
        for _ in range(sent):
            client.send(b"request")
        client.close()
        eventually(lambda: not scene.port.is_connected(sender))  # noqa: B023
        assert sum(len(scene.port.drain(7)) for _ in range(10)) == delivered


@needs_counters
@pytest.mark.parametrize("size", [0, 222, 223, 255, 256, 5000])
def test_the_bytes_read_equal_the_kernel_count(scene, size):
    client = scene.client()
    scene.sender_of(client)
    (connection,) = scene.port._guard.by_identity.values()
    handshake_bytes = connection.counters().received - connection.bytes_read
    client.send(bytes(size))
    client.send_multipart([bytes(size)] * 3)
    eventually(lambda: scene.serve() or scene.port.surplus_parts)
    assert connection.counters().received - connection.bytes_read == handshake_bytes


@needs_counters
def test_responses_count_as_unsent_until_the_client_reads_them_or_disconnects(scene):
    slow, gone, fast = (scene.client(rcvhwm=1, rcvbuf=65536) for _ in range(3))
    senders = slow_sender, gone_sender, fast_sender = list(map(scene.sender_of, (slow, gone, fast)))
    for sender in senders:
        for _ in range(10):
            scene.port.send(sender, bytes(MIB))
    for _ in range(10):
        fast.recv()
    eventually(lambda: scene.port.total_unsent_bytes() and not scene.port.unsent_bytes(fast_sender))
    assert all(5 * MIB < scene.port.unsent_bytes(sender) <= 10 * MIB for sender in (slow_sender, gone_sender))
    gone.close()
    eventually(lambda: scene.port.total_unsent_bytes() == scene.port.unsent_bytes(slow_sender))
    for _ in range(10):
        slow.recv()
    eventually(lambda: scene.port.total_unsent_bytes() == 0)


@needs_counters
def test_a_dropped_frame_does_not_count_as_unsent(scene):
    slow = scene.client(rcvhwm=1, rcvbuf=65536)
    sender = scene.sender_of(slow)
    for _ in range(1000):
        scene.port.send(sender, bytes(50_000))
    received = []
    while 0 not in received:
        if slow.poll(20):
            received.append(len(slow.recv()))
        else:
            scene.port.send(sender, b"")  # arrives once the queue has room again
    assert len(received) < 1000
    eventually(lambda: scene.port.total_unsent_bytes() == 0)


@needs_counters
def test_the_framing_of_earlier_responses_does_not_hide_unsent_ones(scene):
    client = scene.client(rcvhwm=1, rcvbuf=65536)
    sender = scene.sender_of(client)
    (connection,) = scene.port._guard.by_identity.values()
    connection.bytes_queued = connection.bytes_sent = -100 * MIB  # as after millions of small frames
    scene.port.send(sender, bytes(50_000))
    client.recv()
    eventually(lambda: scene.port.total_unsent_bytes() == 0)
    for _ in range(10):
        scene.port.send(sender, bytes(MIB))
    client.recv()
    assert scene.port.total_unsent_bytes() > 5 * MIB


def only_received_bytes(socket, level, option, size):
    return (bytes(128) + b"\1" * 8).ljust(size, b"\0")


def without_the_option(*_):
    raise OSError("Protocol not available")


@pytest.mark.parametrize(
    "getsockopt",
    [lambda *arguments: bytes(arguments[-1]), only_received_bytes, lambda *_: bytes(104), without_the_option],
    ids=["gVisor", "partial", "old Linux", "macOS"],
)
def test_without_counters_the_port_works_and_says_so_once(scene, monkeypatch, caplog, getsockopt):
    guard._warn_of_missing_counters.cache_clear()
    monkeypatch.setattr(BorrowedSocket, "getsockopt", getsockopt)
    for client in scene.client(), scene.client():
        sender = scene.sender_of(client)
        assert scene.port.is_connected(sender)
        scene.port.send(sender, bytes(MIB))
        assert len(client.recv()) == MIB
        eventually(lambda: scene.port.total_unsent_bytes() == 0)
    assert caplog.text.count("byte counters") == 1


def test_without_counters_a_handshake_counts_as_complete_after_its_timeout(scene, monkeypatch):
    monkeypatch.setattr(BorrowedSocket, "getsockopt", without_the_option)
    monkeypatch.setattr(slots, "MAX_HANDSHAKES", 1)
    monkeypatch.setattr(guard, "HANDSHAKE_SECONDS", 600)
    assert scene.is_served(scene.client())
    young, silent = scene.raw(), scene.client()
    eventually(lambda: is_closed(young))
    monkeypatch.setattr(guard, "HANDSHAKE_SECONDS", 0)
    assert scene.is_served(scene.client()) and scene.is_served(silent)


SERIALS = count()


class Sender:
    """A connection whose traffic the test makes up."""

    def __init__(self):
        self.serial, self.is_closed = next(SERIALS), False
        self.bytes_queued = self.bytes_sent = 0
        self.received = self.frames_read = self.bytes_read = 0

    def counters(self):
        return Counters(self.received, 0)

    def deliver(self, frames, size, read=0):
        self.received += frames * size
        self.frames_read += read
        self.bytes_read += read * size
        return self


def test_the_limit_is_for_all_connections_together_and_the_oldest_uploads_finish():
    senders = [Sender().deliver(1, MIB - number) for number in range(100)]
    assert InputLimit().find_excess(reversed(senders), 0.05) == senders[MAX_UNREAD_BYTES // MIB :]


def test_a_backlog_is_closed_before_single_frames():
    backlog, uploads = Sender().deliver(40, MIB), [Sender().deliver(1, MIB) for _ in range(40)]
    assert InputLimit().find_excess([backlog, *uploads], 0.05) == [backlog]


def test_with_much_memory_only_the_limit_for_one_connection_is_reached():
    backlog, uploads = Sender().deliver(130, MIB), [Sender().deliver(1, MIB) for _ in range(400)]
    assert InputLimit(1024 * MIB).find_excess([backlog, *uploads], 0.05) == [backlog]


def test_what_closed_connections_left_behind_counts():
    limit, first, second = InputLimit(), Sender().deliver(40, MIB), Sender()
    assert limit.find_excess([first, second], 0.05) == []
    limit.remove(first)
    assert limit.find_excess([second.deliver(20, MIB)], 0.05) == []
    assert limit.find_excess([second.deliver(20, MIB)], 0.05) == [second]


def test_tiny_frames_count_with_the_memory_that_they_take():
    limit, tiny, large = InputLimit(), Sender(), Sender()
    senders = [tiny.deliver(500_000, 10, read=1000), large.deliver(5_000, 1000, read=1000)]
    assert limit.find_excess(senders, 0.05) == []
    assert limit.find_excess([tiny.deliver(500_000, 10), large.deliver(5_000, 1000)], 0.05) == [tiny]


def test_the_queue_of_a_closed_connection_is_empty_even_if_its_descriptor_is_reused():
    queues, connection = SendQueues(), Sender()
    queues.add(connection, MIB)
    assert queues.total() == MIB
    connection.is_closed = True
    eventually(lambda: queues.total() == 0)


def test_heartbeats_never_add_up_to_a_backlog():
    limit, sender = InputLimit(), Sender()
    for _ in range(100):
        assert limit.find_excess([sender.deliver(36_000, 40)], 3600) == []


@pytest.mark.parametrize(("what", "is_closed"), [("client", False), ("peer", True)])
def test_only_clients_may_trickle_bytes_that_are_never_read(context, what, is_closed):
    """Those of a client are ZeroMQ's heartbeats. Those of a peer are Raft's, which a stalled actor leaves unread."""
    guard, sender = Guard(context.socket(zmq.ROUTER), what, False), Sender()
    guard.set_limits(10, MIB)
    assert any(guard._input.find_excess([sender.deliver(6_000, 50)], 600.0) for _ in range(10)) == is_closed
    guard.close()
