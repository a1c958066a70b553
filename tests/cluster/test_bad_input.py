"""A node drops and counts invalid input on each of its three ports, and keeps serving."""

import json
import random
import socket
import time
from contextlib import ExitStack

import msgpack
import pytest
import yaml
import zmq

from tests.cluster.cluster import HOST, READ, WRITE, Cluster, eventually, run_node
from tests.patience import PATIENT_SECONDS
from zraft import Client
from zraft.protocol.wire.peers import PEER_VERSION

CLUSTER_SETTINGS = {"election_timeout_ms": [1500, 3000]}
"""Long enough that only bad input, and not a busy machine, can cause an election."""
MAX_FRAME_BYTES = 8 * 1024 * 1024
MAX_GROWTH_BYTES = 64 * 1024 * 1024
FRAMES = 10_000
OVERSIZED_FRAMES = 10
READS = 5_000
SEEDS = {"client": 1, "peer": 2, "json": 3}


def bad_frames(rng, good):
    """Yield garbage, truncated and padded frames, frames of other versions, and unrelated msgpack values."""
    for _ in range(FRAMES):
        fields = rng.choice(good)
        packed = msgpack.packb(fields)
        kind = rng.randrange(5)
        if kind == 0:
            yield b"\xc1" + rng.randbytes(rng.randrange(300))  # a byte that msgpack never uses
        elif kind == 1:
            yield packed[: rng.randrange(len(packed))]
        elif kind == 2:
            yield msgpack.packb([rng.choice((0, 9, 99, -1, None, "1", [1])), *fields[1:]])
        elif kind == 3:
            yield msgpack.packb(rng.choice((None, 1, "x", {}, [], [[1]], [1], [1, 2], [1, [[1, 2]]], {"a": b"b"}, 1.5)))
        else:
            yield packed + rng.randbytes(1 + rng.randrange(20))


def flood(address, frames, count_dropped):
    """Send the frames, followed by oversized and multipart ones. Return the total sent."""
    context = zmq.Context()
    dealer = context.socket(zmq.DEALER)
    try:
        dealer.linger = 10_000
        dealer.connect(address)
        sent = 0
        for frame in frames:
            dealer.send(frame)
            sent += 1
        for earlier in range(sent, sent + OVERSIZED_FRAMES):
            # A node disconnects a sender that is tens of megabytes ahead of it.
            eventually("the earlier frames are counted", lambda earlier=earlier: count_dropped() == earlier)
            dealer.send(b"\x91" * (MAX_FRAME_BYTES + 1))
        dealer.send_multipart([b"one", b"frame", b"too many"])
        return sent + OVERSIZED_FRAMES + 1
    finally:
        dealer.close()
        context.term()


def serves(node):
    """Return whether a client that knows only this node can write and read."""
    with Client(node.endpoint, PATIENT_SECONDS) as client:
        value = str(time.monotonic())
        client.set("alive", value)
        return client.get("alive") == value.encode()


@pytest.mark.parametrize("port", [pytest.param("client", marks=pytest.mark.essential), "peer"])
def test_invalid_frames_are_dropped_and_counted(cluster, port):
    node, other = cluster.leader(), cluster.followers()[0]
    if port == "client":
        good = [[1, [[1, kind, b"body"]]] for kind in (1, 2, 3, 4, 5, 6, 9, 10)]
        address = node.endpoint
    else:
        good = [
            [PEER_VERSION, 0, other.name, 1, "", node.name, 0, [b"garbage"]],
            [PEER_VERSION, 7, other.name, 1, "tcp://127.0.0.1:1", "", 0, []],
        ]
        address = f"tcp://{HOST}:{node.peer_port}"
    counter = f"{port}_dropped_in"
    serves(node)
    term, memory = node.status()["term"], node.memory_bytes()
    already = node.status()[counter]
    bad = flood(address, bad_frames(random.Random(SEEDS[port]), good), lambda: node.status()[counter] - already)
    eventually("all are counted", lambda: node.status()[counter] - already == bad)
    assert node.status()["dropped"] >= bad
    assert node.memory_bytes() - memory < MAX_GROWTH_BYTES
    assert serves(node)
    assert node.status()["term"] == term
    assert all(life == 1 for life in node.incarnations().values())


def test_random_lines_on_the_json_port(cluster):
    """Each line gets an error response, in order."""
    rng = random.Random(SEEDS["json"])
    node = cluster.leader()
    serves(node)
    already, memory = node.status()["json_dropped_in"], node.memory_bytes()
    good = [b'{"op":"set","key":"a","value":"b"}', b'{"op":"get","key":"a"}']
    lines = []
    for _ in range(FRAMES):
        line = rng.choice(good)
        kind = rng.randrange(4)
        if kind == 0:
            line = rng.randbytes(1 + rng.randrange(200)).replace(b"\n", b" ")
        elif kind == 1:
            line = line[: 1 + rng.randrange(len(line) - 2)]
        elif kind == 2:
            bad_fields = (None, 7, [], {}, {"op": "burn"}, {"op": "get"}, {"op": "set", "key": 1})
            line = json.dumps(rng.choice(bad_fields)).encode()
        else:
            line = json.dumps({"op": "get", "key": "k" * 5000}).encode()
        lines.append(b"x" if not line.strip() else line)
    for first in range(0, len(lines), 1000):
        some = lines[first : first + 1000]
        with socket.create_connection((HOST, node.json_port), timeout=20) as connection:
            connection.sendall(b"\n".join([good[1], *some]) + b"\n")  # a connection may not begin with binary data
            answers = connection.makefile("rb")
            assert json.loads(answers.readline())["ok"] is True
            assert all(json.loads(answers.readline())["ok"] is False for _ in some)
    assert node.status()["json_dropped_in"] == already + FRAMES
    assert node.memory_bytes() - memory < MAX_GROWTH_BYTES
    assert serves(node)


def test_raw_bytes_on_every_port(cluster):
    """The bytes are not ZMTP, or only a partial greeting. Meanwhile many other connections stay idle."""
    rng = random.Random(4)
    node = cluster.leader()
    ports = [int(node.endpoint.rsplit(":", 1)[1]), node.peer_port, node.json_port]
    greeting = b"\xff\0\0\0\0\0\0\0\x01\x7f\x03\x00NULL"
    with ExitStack() as stack:
        for port in ports:
            for _ in range(50):
                stack.enter_context(socket.create_connection((HOST, port), timeout=10))
            for number in range(100):
                data = (rng.randbytes(500), b"GET / HTTP/1.1\r\n\r\n", greeting, greeting + rng.randbytes(99))
                with socket.create_connection((HOST, port), timeout=10) as connection:
                    connection.sendall(data[number % 4])
        assert serves(node)
    assert serves(node)
    assert all(life == 1 for life in node.incarnations().values())


def test_a_client_that_never_reads(cluster):
    """Its responses are dropped beyond a limit. Other clients are still served, and the leader does not change."""
    node = cluster.leader()
    with Client(node.endpoint) as client:
        client.set("large", "x" * 16 * 1024)
    query = msgpack.packb([1, b"large"])
    status, memory = node.status(), node.memory_bytes()
    context = zmq.Context()
    dealer = context.socket(zmq.DEALER)
    try:
        dealer.linger = 0
        dealer.rcvhwm = 1
        dealer.rcvbuf = 64 * 1024
        dealer.connect(node.endpoint)
        for request_id in range(READS):
            dealer.send(msgpack.packb([1, [[request_id, READ, query]]]))
        for _ in range(20):
            assert serves(node)
        eventually("all were answered, or dropped", lambda: node.status()["client_pending"] <= 1)
        grown = node.memory_bytes() - memory
        answers = READS * 16 * 1024  # once in ZeroMQ's queue, once in the kernel
        assert grown < 2 * answers + MAX_GROWTH_BYTES, f"{grown / 2**20:.0f} MiB"
    finally:
        dealer.close()
        context.term()
    assert node.status()["term"] == status["term"]


def test_malformed_commands_change_nothing(cluster):
    """The state machines of all nodes reject them in the same way."""
    rng = random.Random(5)
    node = cluster.leader()
    revision = node.status()["revision"]
    for _ in range(100):
        body = rng.choice((rng.randbytes(rng.randrange(50)), msgpack.packb([1, 1, 0, rng.randrange(9), b"k"])))
        status, answer = node.ask(rng.choice((WRITE, READ)), body)
        assert status == 0 and msgpack.unpackb(answer)[0] != 0
    for body in (b"x" * 2_000_000, msgpack.packb([0, 0, 0, 3, b"k" * 5000, b"v"])):
        status, answer = node.ask(WRITE, body)
        assert status == 4 or msgpack.unpackb(answer)[0] != 0
    reports = cluster.wait_converged()
    assert {report["revision"] for report in reports.values()} == {revision}
    assert {report["actors"]["applier"]["incarnation"] for report in reports.values()} == {1}


def test_a_node_does_not_start_on_a_directory_or_port_in_use(cluster, tmp_path):
    """It exits with status 1 and a line that names the conflict. The running node is unaffected."""
    node = cluster.nodes["n1"]
    with Cluster(tmp_path, 1) as others:  # for its free ports
        free = others.nodes["n1"].config
    cases = {
        node.config["data_dir"]: {"data_dir": node.config["data_dir"]},
        node.endpoint: {"cluster": {"n1": {**free["cluster"]["n1"], "client": node.endpoint}}},
        node.peer: {"cluster": {"n1": {**free["cluster"]["n1"], "peer": node.peer}}},
        node.config["json"]: {"json": node.config["json"]},
    }
    path = tmp_path / "another.yaml"
    for named, taken in cases.items():
        path.write_text(yaml.safe_dump({**free, **taken}))
        ended = run_node(path, "--log-level", "error")
        assert ended.returncode == 1, ended
        assert "Traceback" not in ended.stderr
        last = ended.stderr.strip().splitlines()[-1]
        assert named in last and "in use" in last, ended.stderr
    assert serves(node)
