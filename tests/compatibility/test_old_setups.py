"""Compatibility of configuration files, the wire protocol, the JSON lines port, zraft.testing and the simulator."""

import json
import socket
from pathlib import Path

import msgpack
import pytest

from tests.compatibility.old_data import ask
from zraft.testing import Cluster, Node, NotInTime

EVERY_SETTING = """
node: {node}
data_dir: data
cluster:
  {node}: {{client: "{client}", peer: "{peer}"}}
bind: {{client: "{client}", peer: "{peer}"}}
json: {json}
insecure: true
election_timeout_ms: [150, 300]
heartbeat_ms: 50
chaos: true
profile: 0
threads: [[frontend, transport, consensus, applier, election_timer, log_writer], [snapshot_writer], [json_gateway]]
snapshot: {{entries: 10000, bytes: 67108864, keep: 5000}}
join: false
"""
"""Every setting that the README of 0.1.0 documents."""


def test_a_configuration_with_every_setting(tmp_path: Path) -> None:
    with Cluster(nodes=1, folder=tmp_path / "ports") as unused:  # for its free ports
        (node,) = unused.nodes.values()
        names = {"node": "n1", "client": node.endpoint, "peer": node.peer, "json": node.config["json"]}
        node.config_path.write_text(EVERY_SETTING.format(**names))
        unused.start()
        with unused.client() as client:
            assert client.set("k", "v") == 1
        assert (unused.folder / "data" / "meta").exists()
        assert node.stop() == 0


def test_every_kind_of_request(cluster: Cluster) -> None:
    """Uses the numeric codes from docs/internals/protocol.md."""
    write, read, status, transfer, chaos, ping, compact, snapshot, members, endpoints, read_in_term, term, watch = (
        range(1, 14)
    )
    ok, invalid, refused, in_term = 0, 4, 5, 6
    leader = cluster.leader().endpoint

    def answer(kind: int, body: object, expected: int = ok) -> bytes:
        response = ask(leader, kind, body if isinstance(body, bytes) else json.dumps(body).encode())
        assert response is not None and response[0] == expected, (kind, response)
        return response[1]

    _, session = msgpack.unpackb(answer(write, msgpack.packb([0, 0, 0, 1])))
    _, revision = msgpack.unpackb(answer(write, msgpack.packb([session, 1, 0, 3, b"raw", b"v"])))
    entry = [b"raw", b"v", revision, revision, 1]
    get = msgpack.packb([1, b"raw"])
    assert msgpack.unpackb(answer(read, get)) == [0, entry, revision]
    assert msgpack.unpackb(answer(read, msgpack.packb([2, b"raw", b"raw\0", 9, 1000]))) == [0, [entry], False, revision]
    change = [b"raw", b"v", revision, revision, 1]
    assert msgpack.unpackb(answer(watch, msgpack.packb([3, revision - 1, b"raw", None]))) == [0, [change], revision]
    conditional = ask(leader, read_in_term, get)  # which may be answered as `read`
    assert conditional is not None and conditional[0] in (ok, in_term) and conditional[1].endswith(answer(read, get))
    assert len(msgpack.unpackb(answer(term, b""))) == 3
    assert json.loads(answer(status, b""))["role"] == "leader"
    assert sorted(json.loads(answer(endpoints, b""))) == sorted(cluster.endpoints)
    assert answer(ping, b"") == b"" == answer(chaos, {"op": "heal"})
    saved = json.loads(answer(compact, {"revision": revision}))
    index, offset, size, data = msgpack.unpackb(answer(snapshot, {"index": saved["index"], "offset": 0}))
    assert (index, offset, size) == (saved["index"], 0, saved["bytes"]) and data
    answer(snapshot, {"index": 1, "offset": 0}, refused)
    answer(transfer, b"n99", refused)
    answer(members, {"op": "remove", "id": "n99"}, refused)
    answer(99, b"", invalid)


def test_json_lines(cluster: Cluster) -> None:
    lines = (
        '{"op":"set","key":"json","value":"v"}',
        '{"op":"get","key":"json"}',
        '{"op":"get","key":"json/none"}',
        '{"op":"no such op"}',
        "no JSON",
    )
    for node in cluster.nodes.values():
        with socket.create_connection(("127.0.0.1", node.json_port), timeout=10) as connection:
            connection.sendall("\n".join(lines).encode() + b"\n")
            connection.shutdown(socket.SHUT_WR)
            answers = [json.loads(line) for line in connection.makefile()]
        revision = answers[0]["revision"]
        assert answers[:3] == [
            {"ok": True, "revision": revision},
            {"ok": True, "value": "v", "revision": revision},
            {"ok": True, "value": None, "revision": revision},
        ]
        assert [(answer["ok"], type(answer["error"])) for answer in answers[3:]] == [(False, str)] * 2


def test_attributes_and_queries_of_a_test_cluster(cluster: Cluster) -> None:
    n1 = cluster.nodes["n1"]
    assert isinstance(n1, Node) and n1.name == "n1" and n1.endpoint == cluster.endpoints[0]
    assert n1.is_running and n1.pid and n1.log() and n1.peer.startswith("tcp://") and not n1.is_paused
    assert n1.config["node"] == "n1" and n1.config_path.parent == n1.log_path.parent == cluster.folder
    assert n1.peer_port and n1.json_port and n1.memory_bytes() > 0
    assert set(cluster.statuses()) == {"n1", "n2", "n3"} and set(cluster.statuses([n1])) == {"n1"}
    assert cluster.wait_for_leader() == cluster.leader().name
    assert len(cluster.followers()) == 2 and len(cluster.running) == 3
    assert cluster.complaints() == [] and "n1" in cluster.logs()


def test_fault_injection_of_a_test_cluster(cluster: Cluster) -> None:
    with cluster.client(timeout=15.0) as client:
        cluster.partition(["n1"], ["n2", "n3"])
        cluster.isolate("n1")
        cluster.one_way("n2", "n1")
        cluster.delay(0, 1)
        cluster.drop(0.01)
        cluster.slow_disk("n2", 0, 1)
        cluster.full_disk("n1")
        faults = {name: report["faults"] for name, report in cluster.statuses().items()}
        assert faults["n1"]["disk"] == {"full": True} and faults["n2"]["disk"] == {"slow_ms": [0, 1]}
        assert faults["n1"]["links"]["n2"]["out"]["drop"] == 1
        assert client.set("k", "1")
        cluster.heal()
        cluster.kill_actor("n1", "consensus")
        cluster.kill_actor("n1", "applier", boundary=1)
        cluster.pause("n2")
        cluster.resume("n2")
        cluster.kill_node("n3")
        with pytest.raises(NotInTime):
            cluster.wait_following(cluster.nodes["n3"], 0.01)
        cluster.restart_node("n3")
        cluster.wait_converged()
        cluster.fail_fsync("n3")
        assert client.set("k", "2")
        assert cluster.nodes["n3"].wait() == 1
        cluster.heal()
        assert len(cluster.wait_converged(seconds=15.0)) == 3


def test_the_simulator() -> None:
    from zraft.sim.cluster import SimCluster
    from zraft.sim.options import Options
    from zraft.sim.transcript import Trace

    options = Options(faults=("kill-actor",), fault_interval_ms=10**9, think_ms=60, faults_ms=100)
    cluster = SimCluster(5, options, Trace())
    cluster.run()
    assert cluster.scheduler.now_us >= 100_000
