"""Network ports: which addresses get a link, and when a port must be polled again."""

import time

import zmq

from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import peer_port


def test_inproc_and_invalid_peer_addresses_are_ignored(context, exit_stack):
    """Peer addresses are untrusted, because a discovery request names its own return address."""
    mailbox = context.socket(zmq.PULL)
    mailbox.bind("inproc://n1/consensus")
    port = exit_stack.enter_context(peer_port(context))
    port.set_peers({"n2": "inproc://n1/consensus", "n3": "nowhere", "n4": "tcp://no port"})
    assert [port.send(name, b"x") for name in ("n2", "n3", "n4")] == [False] * 3
    assert not mailbox.poll(50)


def test_may_have_frames_is_false_only_between_a_full_drain_and_a_send(scene):
    port, client = scene.port, scene.client()
    connection = scene.sender_of(client)
    assert port.may_have_frames, "it may hold more"
    client.send(b"2")
    eventually(lambda: port.drain(2) == [(connection, b"2")])
    assert not port.may_have_frames
    port.send(connection, b"answer")
    assert port.may_have_frames, "to ZeroMQ the socket has been looked at"
    assert port.drain(1) == [] and not port.may_have_frames


def test_bulk_traffic_does_not_block_heartbeats(context, exit_stack):
    peer = context.socket(zmq.ROUTER)  # it reads nothing
    peer.setsockopt(zmq.RCVHWM, 1)
    port = exit_stack.enter_context(peer_port(context))
    port.set_peers({"n2": f"tcp://127.0.0.1:{peer.bind_to_random_port('tcp://127.0.0.1')}"})
    deadline = time.monotonic() + 10
    while not (port.send("n2", b"hello") and port.send("n2", b"hello", bulky=True)) and time.monotonic() < deadline:
        time.sleep(0.01)
    for _ in range(1_000):
        if not port.send("n2", bytes(100_000), bulky=True):
            break
    assert not port.send("n2", b"entries", bulky=True), "the link is full"
    assert port.send("n2", b"heartbeat")
