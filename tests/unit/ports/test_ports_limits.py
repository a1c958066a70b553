"""Misdirected connections to the peer port, and nodes that run out of file descriptors."""

import json
import resource
import subprocess
import sys
import time
from contextlib import suppress

import pytest
import zmq

from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import peer_port
from zraft.ports.slots import spare_slots
from zraft.protocol.wire.clients import pack_requests
from zraft.protocol.wire.peers import PeerFrame, pack_peer_frame
from zraft.system import open_files
from zraft.system.open_files import RESERVED_FILES, connection_limits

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
        frames = port.drain(1000)
        time.sleep(0.01)
    return frames


def test_the_address_of_a_misdirected_client_is_logged(context, exit_stack, caplog):
    port = exit_stack.enter_context(peer_port(context, connections=4))
    program = connect(context, port)
    eventually(lambda: receive(port, [program], 0.01) == [] and port.surplus_parts)
    assert "refused a program at 127.0.0.1: " in caplog.text


@pytest.mark.thorough
def test_a_peer_is_served_when_misdirected_clients_fill_the_port(context, exit_stack, caplog):
    port = exit_stack.enter_context(peer_port(context, connections=4))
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


FULL = """
import os, resource, time, zmq
from zraft.ports.cluster import ClusterPort
from zraft.ports.gatekeeper import Gatekeeper
from zraft.ports.peers import PeerPort
from zraft.net import dealer

dealer.REOPEN_SECONDS = 0.0  # reopen disconnected links at every check
dealer.CHECK_SECONDS = 0.0
context = zmq.Context()
listener = context.socket(zmq.ROUTER)
there = f"tcp://127.0.0.1:{listener.bind_to_random_port('tcp://127.0.0.1')}"
port, cluster = PeerPort(Gatekeeper(context)), ClusterPort(context)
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


@pytest.mark.parametrize("free", [100, 900, 4096, 1 << 20])
def test_all_ports_together_leave_files_for_the_node_itself(free):
    clients, peers, tcp = connection_limits(free)
    assert clients + spare_slots(clients) + peers + spare_slots(peers) + 2 * tcp + RESERVED_FILES <= free
    assert peers >= 2 * 8, "each other member of a cluster of nine has two connections"


@pytest.mark.parametrize(
    ("hard", "accepted", "expected"),
    [(4096, 4096, 4096), (256, 256, 256), (resource.RLIM_INFINITY, 24_576, 24_576), (resource.RLIM_INFINITY, 0, 256)],
)
def test_the_file_limit_is_raised_as_far_as_the_system_accepts(monkeypatch, hard, accepted, expected):
    """Older versions of macOS report an unlimited hard limit, but reject a soft limit above a maximum of their own."""
    limits = [(256, hard)]

    def setrlimit(kind, wanted):
        if not 0 < wanted[0] <= accepted:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda kind: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    assert open_files.raise_limit() == expected
    assert limits[-1] == (expected, hard)


@pytest.mark.thorough
def test_a_low_open_file_limit_is_reported_at_startup(tmp_path):
    address = {"client": "tcp://127.0.0.1:7101", "peer": "tcp://127.0.0.1:7201"}
    (tmp_path / "n1.yaml").write_text(json.dumps({"node": "n1", "data_dir": "data", "cluster": {"n1": address}}))
    command = ["sh", "-c", 'ulimit -n 64; exec "$@"', "sh", sys.executable, "-m", "zraft.cli.node", "n1.yaml"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert run.returncode == 1
    assert run.stderr.splitlines()[-1] == (
        "zraft-node: the open file limit is 64, but a node needs more than 144: "
        "raise the limit (ulimit -n, or LimitNOFILE in systemd)"
    )
