"""Misdirected connections to the peer port, and nodes that run out of file descriptors."""

import json
import socket
import subprocess
import sys
import time
from contextlib import suppress

import pytest
import zmq

from tests.unit.bus.host_bench import take_frames
from tests.unit.eventually import eventually
from zraft.bus.ports import PeerPort
from zraft.linux.open_files import RESERVED_FILES, connection_limits
from zraft.wire.clients import pack_requests
from zraft.wire.peers import PeerFrame, pack_peer_frame

PEER_FRAME = pack_peer_frame(PeerFrame(1, "n2", 2, "tcp://127.0.0.1:1", "n1", 3, (b"body",), 1))


def connect(context, port):
    dealer = context.socket(zmq.DEALER)
    dealer.linger = 0
    dealer.immediate = 1
    dealer.connect(port.endpoints[0])
    return dealer


def receive(port, clients, seconds=20.0):
    """Return the next frames, while the clients keep retrying."""
    frames = []
    deadline = time.monotonic() + seconds
    while not frames and time.monotonic() < deadline:
        for client in clients:
            with suppress(zmq.Again):
                client.send(pack_requests([(1, 6, b"")]), zmq.NOBLOCK)
        frames = take_frames(port, 1000)
        time.sleep(0.01)
    return frames


def test_a_misdirected_client_with_an_old_zmtp_version_is_rejected(context):
    """libzmq reports no connection descriptor for its messages."""
    port = PeerPort(context, "tcp://127.0.0.1:*", connections=4)
    with socket.create_connection(("127.0.0.1", int(port.endpoints[0].rpartition(":")[2]))) as program:
        program.sendall(b"\xff" + bytes(8) + b"\x7f\x01\x05" + b"\0\0" + b"\0\x05hello")  # ZMTP 2.0
        eventually(lambda: take_frames(port) == [] and port.surplus_parts == 1)
    port.close()


def test_the_address_is_logged_for_a_frame_read_before_its_connect_event(context, caplog):
    port = PeerPort(context, "tcp://127.0.0.1:*", connections=4)
    program = connect(context, port)
    program.send(pack_requests([(1, 6, b"")]))
    eventually(lambda: port.drain(10) == [] and port.surplus_parts == 1)
    assert "refused a program at 127.0.0.1: " in caplog.text
    port.close()


def test_a_peer_is_served_when_misdirected_clients_fill_the_port(context, caplog):
    port = PeerPort(context, "tcp://127.0.0.1:*", connections=4)
    clients = [connect(context, port) for _ in range(12)]
    assert receive(port, clients, 0.5) == []
    assert "refused a program at 127.0.0.1: it does not use the peer protocol; clients must connect" in caplog.text
    peer = connect(context, port)
    while not peer.poll(0, zmq.POLLOUT):  # the port may block connections until it is drained
        assert receive(port, clients, 0.05) == []
    peer.send(PEER_FRAME)
    assert receive(port, clients) == [PEER_FRAME]
    for _ in range(10):  # the peer stays connected while clients come and go
        peer.send(PEER_FRAME)
        assert receive(port, clients) == [PEER_FRAME]
        receive(port, clients, 0.2)
    port.close()


FULL = """
import os, resource, time, zmq
from zraft.bus.ports import ClusterPort, PeerPort
from zraft.net import dealer

dealer.REOPEN_SECONDS = 0.0  # reopen disconnected links at every check
dealer.CHECK_SECONDS = 0.0
context = zmq.Context()
listener = context.socket(zmq.ROUTER)
there = f"tcp://127.0.0.1:{listener.bind_to_random_port('tcp://127.0.0.1')}"
port, cluster = PeerPort(context, "tcp://127.0.0.1:*"), ClusterPort(context)
port.set_peers({"n2": "tcp://127.0.0.1:1"})
resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
files = []
try:
    while True:
        files.append(os.open("/dev/null", os.O_RDONLY))
except OSError:
    pass
port.drain(1)
port.set_peers({"n2": "tcp://127.0.0.1:1", "n3": there})  # a new member
port.send("n2", b"x")
cluster.send(there, b"x")
for file in files:
    os.close(file)
give_up = time.monotonic() + 20
while not (port.send("n3", b"x") and cluster.send(there, b"x")):
    assert time.monotonic() < give_up
    port._check_at = 0.0
    port.drain(1)
    time.sleep(0.01)
os._exit(0)
"""


def test_links_open_once_descriptors_are_available():
    """A ZMQError that escaped from a port would stop the node."""
    run = subprocess.run([sys.executable, "-c", FULL], capture_output=True, text=True, timeout=60)
    assert run.returncode == 0, run.stderr


@pytest.mark.parametrize("limit", [256, 1024, 4096, 1 << 20])
def test_all_ports_together_leave_files_for_the_node_itself(limit):
    clients, peers, tcp = connection_limits(limit)
    refused = min(64, 1 + clients // 8) + min(64, 1 + peers // 8)  # connected until they get the error
    assert clients + peers + refused + 2 * tcp + RESERVED_FILES <= limit
    assert peers >= 2 * 8, "each other member of a cluster of nine has two connections"


def test_a_low_open_file_limit_is_reported_at_startup(tmp_path):
    address = {"client": "tcp://127.0.0.1:7101", "peer": "tcp://127.0.0.1:7201"}
    (tmp_path / "n1.yaml").write_text(json.dumps({"node": "n1", "data_dir": "data", "cluster": {"n1": address}}))
    command = ["sh", "-c", 'ulimit -n 64; exec "$@"', "sh", sys.executable, "-m", "zraft.cli.node", "n1.yaml"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert run.returncode == 1
    assert run.stderr.splitlines()[-1] == (
        "zraft-node: the open file limit is 64, but a node needs 144: "
        "raise the limit (ulimit -n, or LimitNOFILE in systemd)"
    )
