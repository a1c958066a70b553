"""A mirror with `stale=True` starts without a quorum, from the newest copy, and catches up by itself."""

import asyncio
import multiprocessing
import shutil
from unittest.mock import AsyncMock

import pytest

from tests.cluster.haproxy import balanced_cluster
from tests.cluster.restoring import wipe_and_restore
from tests.unit.cli.programs import run_cli
from zraft import AsyncClient, Client, OutcomeUnknown, PermissionDenied, Unavailable
from zraft.auth import directory
from zraft.client import pages
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role
from zraft.recipes import AsyncMirror, Mirror, mirror, stale_copy
from zraft.storage.log import format as layout
from zraft.testing import Cluster

SECONDS = 30


@pytest.fixture(autouse=True)
def _patient_starts(monkeypatch):
    """Only the client's timeout ends a start, so that it loads the keys on a busy machine too."""
    monkeypatch.setattr(stale_copy, "SEARCH_SECONDS", SECONDS)
    monkeypatch.setattr(mirror, "START_SECONDS", 2 * SECONDS)


def check_not_loaded(flags):
    with pytest.raises(Unavailable, match="not loaded yet"):
        flags.get("flags/a")


def lose_quorum(cluster, survivor="n3"):
    """Kill the other nodes, once the survivor has applied everything."""
    cluster.wait_converged()
    for name in cluster.nodes.keys() - {survivor}:
        cluster.kill_node(name)
    wait_leaderless(cluster, survivor)


def wait_leaderless(cluster, name):
    def is_leaderless():
        return cluster.statuses([cluster.nodes[name]]).get(name, {}).get("leader", "unknown") is None

    eventually(f"{name} has no leader", is_leaderless, SECONDS)


def wait_current(flags, values):
    eventually("the mirror catches up", lambda: flags.error is None and flags.snapshot() == values, SECONDS)


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster()
    with cluster.client(SECONDS) as client:
        client.set("flags/a", "old")
    cluster.wait_converged()
    return cluster


def leave_n1_behind(cluster):
    """Isolate n1, and then change the flag. Return the revision."""
    cluster.isolate("n1")
    with Client(cluster.endpoints[1:], SECONDS) as client:
        revision = client.set("flags/a", "new")
    eventually("n3 has it", lambda: cluster.statuses().get("n3", {}).get("revision") == revision, SECONDS)
    return revision


@pytest.mark.parametrize("probe_seconds", [stale_copy.PROBE_SECONDS, 0.001], ids=["fast", "slower-than-the-probe"])
def test_with_a_leader_it_reads_from_the_leader(make_cluster, monkeypatch, probe_seconds):
    cluster = make_cluster(election_timeout_ms=[1500, 3000])
    monkeypatch.setattr(stale_copy, "PROBE_SECONDS", probe_seconds)
    cluster.delay(20, 20)
    with cluster.client(SECONDS) as client:
        client.set("flags/a", "new")
        with Mirror(client, "flags/", stale=True) as flags:
            assert (flags.error, flags["flags/a"]) == (None, b"new")


@pytest.mark.sample(1)
@pytest.mark.parametrize("fault", ["kill_node", "pause"])
def test_the_newest_copy_wins_although_only_a_lagging_node_is_configured(cluster, monkeypatch, fault):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 2)
    with cluster.client(SECONDS) as client:
        client.set_many({f"flags/{number}": "" for number in range(6)})
    revision = leave_n1_behind(cluster)
    getattr(cluster, fault)("n2")
    wait_leaderless(cluster, "n3")
    with Client(cluster.endpoints[:1], SECONDS) as client, Mirror(client, "flags/", stale=True) as flags:
        assert (flags["flags/a"], len(flags), flags.revision) == (b"new", 7, revision)
        assert isinstance(flags.error, Unavailable) and "without a leader, from the copy on n3" in str(flags.error)


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_it_catches_up_and_reports_only_what_it_has_missed(cluster, is_compacted):
    revision = leave_n1_behind(cluster)
    if is_compacted:
        with Client(cluster.endpoints[1:], SECONDS) as client:
            client.compact_history(client.set("other", ""))
    cluster.pause("n2"), cluster.pause("n3")
    wait_leaderless(cluster, "n1")
    changes = []
    with cluster.client(SECONDS) as client, Mirror(client, "flags/", on_change=changes.extend, stale=True) as flags:
        assert (flags["flags/a"], changes) == (b"old", [])
        cluster.resume("n2"), cluster.resume("n3")
        wait_current(flags, {b"flags/a": b"new"})
    assert [(change.value, change.revision) for change in changes] == [(b"new", revision)]


def test_it_starts_if_the_quorum_is_lost_during_the_read(cluster, monkeypatch):
    with cluster.client(3) as client:
        read = client.range
        monkeypatch.setattr(client, "range", lambda prefix, timeout: lose_quorum(cluster) or read(prefix))
        with Mirror(client, "flags/", stale=True) as flags:
            assert (flags["flags/a"], type(flags.error)) == (b"old", Unavailable)


@pytest.mark.long
def test_a_link_so_slow_that_the_cluster_is_unknown_after_the_survey(cluster, monkeypatch):
    monkeypatch.setattr(stale_copy, "_probe", AsyncMock(return_value=Unavailable("timed out")))
    with cluster.client(3) as client, Mirror(client, "flags/", stale=True) as flags:
        assert (flags["flags/a"], flags.error) == (b"old", None)


@pytest.mark.long
def test_it_follows_a_restore(cluster, tmp_path):
    cluster.run("zraft-cli", "backup", str(tmp_path / "backup"))
    with cluster.client(SECONDS) as client:
        client.set("flags/b", "lost")
    lose_quorum(cluster)
    with cluster.client(SECONDS) as client, Mirror(client, "flags/", stale=True) as flags:
        assert flags["flags/b"] == b"lost"
        wipe_and_restore(cluster, tmp_path / "backup")
        wait_current(flags, {b"flags/a": b"old"})


@pytest.mark.long
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_it_loads_from_a_restarted_node_and_not_from_a_joining_one(cluster, has_snapshot):
    with cluster.client(SECONDS) as client:
        if has_snapshot:
            client.snapshot(cluster.nodes["n3"].endpoint)
        client.set("later/a", "")
    cluster.wait_converged()
    joining = cluster.start_joining("n4")
    cluster.kill_node("n1"), cluster.kill_node("n2")
    cluster.nodes["n3"].stop()
    cluster.nodes["n3"].start()
    wait_leaderless(cluster, "n3")
    endpoints = [joining.endpoint, cluster.nodes["n3"].endpoint]
    with Client(endpoints, SECONDS) as client, Mirror(client, "later/", stale=True) as flags:
        assert flags.wait_for(0, SECONDS) and flags.snapshot() == {b"later/a": b""}


def stored_commit_index(folder):
    with max(folder.glob("*.wal")).open("rb") as segment:
        header, block = layout.decode_header(segment.read(layout.HEADER_BYTES)), segment.read(layout.HEADER_BYTES)
    checkpoint = layout.decode_checkpoint(block, layout.identity_of(header.store_id, header.number))
    return checkpoint.commit_hint[0] if checkpoint and checkpoint.commit_hint else 0


def test_after_a_kill_of_all_nodes_it_starts_from_the_one_that_returns(cluster):
    with cluster.client(SECONDS) as client:
        client.snapshot(cluster.nodes["n3"].endpoint)
        client.set_many({"flags/a": "new", "flags/b": "added"})
    cluster.wait_converged()
    committed = cluster.nodes["n3"].status()["commit_index"]
    eventually("n3 has stored its hint", lambda: stored_commit_index(cluster.folder / "n3") >= committed, SECONDS)
    for name in cluster.nodes:
        cluster.kill_node(name)
    with cluster.client(1) as early_client, Mirror(early_client, "flags/", stale=True) as early:
        check_not_loaded(early)
        cluster.nodes["n3"].start()
        with cluster.client(SECONDS) as client, Mirror(client, "flags/", stale=True) as flags:
            assert flags.snapshot() == {b"flags/a": b"new", b"flags/b": b"added"}
            assert str(flags.error).endswith("from the copy on n3")
        assert early.wait_for(0, SECONDS) and early.snapshot() == flags.snapshot()


@pytest.mark.long
def test_it_does_not_load_from_a_joining_or_a_restored_node(cluster, tmp_path):
    cluster.run("zraft-cli", "backup", str(tmp_path / "backup"))
    joining = cluster.start_joining("n4")
    for name in ("n1", "n2", "n3"):
        cluster.kill_node(name)
    restored = cluster.nodes["n3"]
    shutil.rmtree(restored.config["data_dir"])
    cluster.run("zraft-cli", "-c", str(restored.config_path), "restore", str(tmp_path / "backup"))
    restored.start()
    wait_leaderless(cluster, "n3")
    for node in (joining, restored):
        with Client(node.endpoint, 2) as client, Mirror(client, "flags/", stale=True) as flags:
            check_not_loaded(flags)
        # A client sends no reads before it knows the cluster's ID, so only a backup reaches the node's own rule.
        result = run_cli("-e", node.endpoint, "backup", "--stale", str(tmp_path / node.name))
        assert result.exit_code == 1 and "cannot tell which of its data is committed" in result.stderr


@pytest.mark.long
def test_a_leader_with_a_snapshot_and_an_uncommitted_entry_does_not_count_as_restarted(make_cluster):
    cluster = make_cluster(election_timeout_ms=[1500, 3000])
    with cluster.client(SECONDS) as client:
        client.set("flags/a", "old")
        leader = cluster.leader()
        client.snapshot(leader.endpoint)
        for follower in cluster.followers():
            follower.kill()
        with pytest.raises(OutcomeUnknown):
            client.set("flags/a", "uncommitted", timeout=0.5)
        status = leader.status()
        assert status["commit_index"] == status["snapshot_index"] < status["last_index"]
        with Mirror(client, "flags/", stale=True) as flags:
            assert flags["flags/a"] == b"old"


def test_a_damaged_node_does_not_win(cluster):
    cluster.expected_complaints.append("damage")
    cluster.kill_node("n1"), cluster.kill_node("n2")
    for path in (cluster.folder / "n1").rglob("*"):
        if path.is_file():
            path.write_bytes(b"\xff" * path.stat().st_size)
    cluster.nodes["n1"].start()
    eventually("n1 is damaged", lambda: cluster.statuses().get("n1", {}).get("role") == "damaged", SECONDS)
    with cluster.client(SECONDS) as client, Mirror(client, "flags/", stale=True) as flags:
        assert flags["flags/a"] == b"old" and str(flags.error).endswith("on n3")
    cluster.kill_node("n3")
    with cluster.client(2) as client, Mirror(client, "flags/", stale=True) as flags:
        check_not_loaded(flags)


def test_it_starts_if_no_node_runs_and_loads_once_they_do(cluster):
    for name in cluster.nodes:
        cluster.kill_node(name)
    with cluster.client(1) as client, Mirror(client, "flags/", stale=True) as flags:
        check_not_loaded(flags)
        for node in cluster.nodes.values():
            node.start()
        assert flags.wait_for(0, SECONDS)
        wait_current(flags, {b"flags/a": b"old"})


def test_it_loads_a_copy_in_the_background_without_a_quorum(cluster):
    lose_quorum(cluster)
    cluster.pause("n3")
    with cluster.client(1) as client, Mirror(client, "flags/", stale=True) as flags:
        check_not_loaded(flags)
        cluster.resume("n3")
        assert flags.wait_for(0, SECONDS) and flags["flags/a"] == b"old"
        assert isinstance(flags.error, Unavailable)


@pytest.mark.long
@pytest.mark.parametrize("has_credentials", [False, True])
def test_a_rejected_handshake_is_no_outage(has_credentials):
    with Cluster(1, auth=True) as cluster:
        cluster.start()
        credentials = None
        if has_credentials:
            shutil.copytree(cluster.folder / "keys", cluster.folder / "unknown")
            directory.add(cluster.folder / "unknown", "app", Role.READ, [], [])
            credentials = cluster.folder / "unknown/app.key"
        text = "rejected these credentials" if has_credentials else "requires authentication"
        cluster.pause("n1")
        with Client(cluster.endpoints, 1, credentials) as client, Mirror(client, "flags/", stale=True) as flags:
            check_not_loaded(flags)
            cluster.resume("n1")
            with pytest.raises(PermissionDenied, match=text):
                flags.wait_for(0, SECONDS)
        with Client(cluster.endpoints, 5, credentials) as client, pytest.raises(PermissionDenied, match=text):
            Mirror(client, "flags/", stale=True)


def test_a_node_of_another_cluster_does_not_win(cluster, make_cluster):
    other = make_cluster()
    with other.client(SECONDS) as client:
        for _ in range(5):
            client.set("flags/a", "foreign")
    lose_quorum(other)
    with Client([other.nodes["n3"].endpoint, *cluster.endpoints], SECONDS) as client:
        assert client.get("flags/a") == b"old"
        lose_quorum(cluster)
        with Mirror(client, "flags/", stale=True) as flags:
            assert flags["flags/a"] == b"old"


def test_neither_a_second_start_nor_a_fork_goes_back_in_time(cluster):
    def check_child():
        assert forked["flags/a"] == b"new" and not forked.wait_for(revision + 1, 2) and forked["flags/a"] == b"new"

    async def start_twice():
        async with AsyncClient(cluster.endpoints, SECONDS) as client:
            async with AsyncMirror(client, "flags/", stale=True) as flags:
                cluster.pause("n2"), cluster.pause("n3")
            async with flags:
                assert (flags["flags/a"], flags.revision, type(flags.error)) == (b"new", revision, Unavailable)
                child = multiprocessing.get_context("fork").Process(target=check_child)
                child.start()
                await asyncio.to_thread(child.join)
                assert child.exitcode == 0
                cluster.resume("n2"), cluster.resume("n3")
                assert await flags.wait_for(await client.set("flags/a", "newer"), SECONDS)
                assert (flags["flags/a"], flags.error) == (b"newer", None)

    revision = leave_n1_behind(cluster)
    with cluster.client(SECONDS) as client, Mirror(client, "flags/", stale=True) as forked:
        asyncio.run(start_twice())


def test_in_a_namespace_with_restricted_credentials():
    async def start(credentials):
        async with (
            AsyncClient(cluster.endpoints, SECONDS, credentials) as client,
            AsyncMirror(client.namespace("app/"), "flags/", stale=True) as flags,
        ):
            return flags.snapshot(), type(flags.error)

    with Cluster(3, auth=True) as cluster:
        directory.add(cluster.folder / "keys", "app", Role.READ, [b"app/"], [])
        cluster.start()
        with cluster.client(SECONDS) as client:
            client.set_many({"app/flags/a": "1", "flags/a": "2"})
        lose_quorum(cluster)
        credentials = cluster.folder / "keys/app.key"
        assert asyncio.run(start(credentials)) == ({b"flags/a": b"1"}, Unavailable)
        with Client(cluster.endpoints, SECONDS, credentials) as client:
            with Mirror(client.namespace("app/"), "flags/", stale=True) as flags:
                assert flags.snapshot() == {b"flags/a": b"1"}
            with pytest.raises(PermissionDenied):
                Mirror(client, "flags/", stale=True)


@pytest.mark.long
def test_through_a_load_balancer(tmp_path):
    with balanced_cluster(tmp_path) as balancer:
        with balancer.client() as client:
            client.set("flags/a", "1")
            survivor = client.status()[0]["node"]
            eventually("its node has the key", lambda: client.get("flags/a", stale=True), SECONDS)
        for name in balancer.cluster.nodes.keys() - {survivor}:
            balancer.cluster.kill_node(name)
        with balancer.client() as client, Mirror(client, "flags/", stale=True) as flags:
            assert (flags["flags/a"], type(flags.error)) == (b"1", Unavailable)
