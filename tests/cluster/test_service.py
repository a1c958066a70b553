"""Every kind of request, through every node, to a healthy cluster."""

import threading
import time

import pytest

from tests.cluster.cluster import STATUS, eventually
from tests.cluster.recorded_load import RecordedLoad
from tests.patience import PATIENT_SECONDS, essential_but_timed
from zraft import Client, Unavailable
from zraft.errors import Closed

NOT_LEADER, REFUSED = 1, 5


@pytest.mark.essential
def test_every_operation_through_every_node(cluster):
    for name, node in cluster.nodes.items():
        with Client(node.endpoint, PATIENT_SECONDS) as client:
            key = f"{name}/a"
            first = client.set(key, "1")
            assert client.get(key) == b"1"
            assert client.set(key, "2") > first
            assert client.cas(key, "2", "3") is True
            assert client.cas(key, "2", "4") is False
            assert client.cas(f"{name}/b", None, b"\xff\x00") is True
            assert client.cas(f"{name}/b", None, "again") is False
            assert client.range(f"{name}/") == [(key.encode(), b"3"), (f"{name}/b".encode(), b"\xff\x00")]
            entry = client.get_entry(key)
            assert (entry.version, entry.create_revision) == (3, first)
            assert client.delete(key) is True
            assert client.delete(key) is False
            assert client.get(key) is None
    cluster.wait_converged()


def test_status_of_each_node(make_cluster):
    cluster = make_cluster()
    with Client(cluster.endpoints) as client:
        client.revision()
        at_startup = {report["node"]: report["dropped"] for report in client.status()}  # peers start at different times
        client.set("a", "b")
        cluster.wait_converged()
        reports = client.status()
    assert [report["node"] for report in reports] == ["n1", "n2", "n3"]
    assert sorted(report["role"] for report in reports) == ["follower", "follower", "leader"]
    for report in reports:
        assert report["pid"] == cluster.nodes[report["node"]].pid
        assert report["leader"] == cluster.leader().name
        assert report["term"] >= 1
        assert report["revision"] == 1
        assert report["last_applied"] == report["commit_index"] == report["last_index"]
        assert {member["id"] for member in report["members"]} == {"n1", "n2", "n3"}
        assert all(actor["incarnation"] == 1 for actor in report["actors"].values())
        assert report["dropped"] == at_startup[report["node"]], report


def test_a_watch_delivers_buffered_changes_once_after_its_client_closes(cluster):
    with Client(cluster.endpoints) as client:
        since = client.revision()
        for number in range(3):
            client.set("told", str(number))
        watch = client.watch("told", since=since)
        time.sleep(0.3)
    assert [next(watch).value for _ in range(3)] == [b"0", b"1", b"2"]
    for _ in range(2):
        with pytest.raises(Closed, match="closed"):
            next(watch)


@pytest.mark.essential
def test_every_operation_by_json_lines(cluster):
    with cluster.client(PATIENT_SECONDS) as client:
        client.set("lines/binary", b"\xff")
    node = cluster.followers()[0]
    requests = [
        {"op": "cas", "key": "lines/a", "expected": None, "value": "1"},
        {"op": "cas", "key": "lines/a", "expected": None, "value": "2"},
        {"op": "cas", "key": "lines/a", "expected": "1", "value": "3"},
        {"op": "range", "key": "lines/a"},
        {"op": "range", "key": "lines/"},
        {"op": "delete", "key": "lines/a"},
        {"op": "delete", "key": "lines/a"},
        {"op": "range", "key": "lines/a"},
    ]
    swapped, not_swapped, again, found, binary, deleted, absent, nothing = node.ask_json(*requests)
    assert [swapped, not_swapped, again] == [{"ok": True, "swapped": each} for each in (True, False, True)]
    assert found.pop("revision") > 0
    assert found == {"ok": True, "entries": [{"key": "lines/a", "value": "3"}], "more": False}
    assert not binary["ok"] and "UTF-8" in binary["error"]
    assert [deleted, absent] == [{"ok": True, "deleted": each} for each in (True, False)]
    assert nothing["entries"] == []


def test_json_lines_can_be_pipelined_on_concurrent_connections(cluster):
    """Each connection receives its responses in request order."""
    failures = []

    def talk(number):
        node = list(cluster.nodes.values())[number % 3]
        requests = []
        for value in range(100):
            requests += [{"op": "set", "key": f"k{number}", "value": str(value)}, {"op": "get", "key": f"k{number}"}]
        answers = node.ask_json(*requests)
        if not all(answer["ok"] for answer in answers) or answers[-1]["value"] != "99":
            failures.append(f"connection {number}: {answers[-3:]}")

    threads = [threading.Thread(target=talk, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert not failures


@essential_but_timed(1.0)
def test_a_stopping_leader_transfers_leadership(make_cluster, limit):
    """After SIGTERM the node exits with status 0, and writes continue without an election timeout."""
    cluster = make_cluster(election_timeout_ms=[1500, 3000])  # or a busy machine could depose the leader first
    with RecordedLoad(cluster.endpoints) as load:
        leader = cluster.leader()
        assert leader.stop() == 0
        assert "transferring leadership to" in leader.log()
        load.wait_for(100)
        leader.start()
        load.wait_for(100)
    assert load.unknown == 0, load.summary()
    assert load.longest_call_seconds < limit, load.summary()
    load.check(cluster)


def test_every_node_shuts_down_cleanly(cluster):
    """The nodes stop one after the other. The last one has no successor and no quorum."""
    with Client(cluster.endpoints) as client:
        client.set("k", "v")
    for node in list(cluster.nodes.values()):
        started = time.monotonic()
        assert node.stop() == 0
        assert time.monotonic() - started < 5.0
        assert "Traceback" not in node.log()


def test_without_a_quorum_nothing_is_acknowledged(cluster):
    for follower in cluster.followers():
        follower.kill()
    (alone,) = cluster.running
    eventually("the leader has stepped down", lambda: alone.status()["role"] != "leader")
    with Client(cluster.endpoints, timeout=1.0) as client:
        with pytest.raises(Unavailable):
            client.set("k", "v")
        with pytest.raises(Unavailable):
            client.get("k")
    term = alone.status()["term"]
    time.sleep(1.0)
    assert alone.status()["term"] == term, "a node without a quorum must not increase its term"
    assert alone.ask(STATUS)[0] == 0
