"""Snapshots with real processes: taken, installed, lost, damaged, backed up and restored."""

import json
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.cluster.cluster import eventually
from tests.cluster.probe import fill
from tests.cluster.recorded_load import RecordedLoad
from tests.cluster.restoring import wipe_and_restore
from tests.patience import PATIENT_SECONDS
from tests.wording import mentions
from zraft import Client, Compacted, LockLost
from zraft.client import txn
from zraft.recipes import Lock, Mirror
from zraft.statemachine.history import MAX_WEIGHT, SAVED_WEIGHT

PATIENT_CLI = ("zraft-cli", f"--timeout={PATIENT_SECONDS}")
OFTEN = {"entries": 200, "keep": 50}
SEGMENT_BYTES = 16 * 1024 * 1024
# The number of 512 KiB values in a snapshot: four current ones, plus those in the history.
SNAPSHOT_VALUES = 4 + SAVED_WEIGHT // MAX_WEIGHT


def snapshots_of(node):
    """Return the snapshot files of a node, the older one first."""
    return sorted(Path(node.config["data_dir"]).glob("*.snapshot"))


def disk_bytes(node):
    """Return the size of a node's data directory, including the preallocated segment."""
    return sum(path.stat().st_size for path in Path(node.config["data_dir"]).iterdir())


def contents(endpoints):
    """Return all keys with their values and metadata."""
    with Client(endpoints, timeout=20.0) as client:
        return [
            (entry.key, entry.value, entry.create_revision, entry.mod_revision, entry.version)
            for entry in client.range(b"")
        ]


def flip_a_byte(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


@pytest.mark.essential
def test_log_compaction_bounds_disk_usage(make_cluster):
    """Write 64 MiB to a 2 MiB state. Segments older than a snapshot are deleted."""
    cluster = make_cluster(snapshot={"entries": 8, "bytes": 4 * 1024 * 1024, "keep": 4})
    value = bytes(512 * 1024)

    def is_idle():
        return not any(report["taking_snapshot"] for report in cluster.wait_converged().values())

    with Client(cluster.endpoints, timeout=30.0) as client:
        for number in range(128):
            client.set(f"k{number % 4}", value)
            if number % 4 == 3:  # writes do not wait for a slow snapshot, and would leave a longer log
                eventually("no node is taking a snapshot", is_idle)
    cluster.wait_converged()
    for node in cluster.nodes.values():
        names = sorted(path.name for path in Path(node.config["data_dir"]).glob("*.wal"))
        assert "0000000000000001.wal" not in names and len(names) <= 2, names
        assert len(snapshots_of(node)) == 2
        assert disk_bytes(node) < 3 * SEGMENT_BYTES + 2 * SNAPSHOT_VALUES * len(value) + 100_000

    before = contents(cluster.endpoints)
    node.kill()
    for path in snapshots_of(node):
        flip_a_byte(path)
        cluster.expected_complaints.append(str(path))
    cluster.expected_complaints.append("the entries in between were damaged or removed")
    node.start()  # its log is compacted, so only its peers have the data
    cluster.wait_repaired(node)
    assert mentions(node.status()["last_damage"], "between ... damaged ... removed")
    assert contents(cluster.endpoints) == before


def gets_a_snapshot(cluster, node):
    """Return whether a node has started to receive or install a leader's snapshot."""
    report = cluster.statuses([node]).get(node.name, {})
    return "received" in report.get("snapshots_unfinished", {}) or "installing a snapshot" in node.log()


def catch_up(cluster, writes):
    """Make a follower miss `writes` writes, and kill it during the snapshot transfer that follows, under load.

    Return how many seconds it then takes to catch up.
    """
    leader, away = cluster.leader(), cluster.followers()[0]
    with cluster.client() as client:
        for number in range(40):  # so that it takes a while to send the state
            client.set(f"large/{number}", bytes(50_000))
    fill(cluster.endpoints, 500)
    away.kill()
    missed = leader.status()["last_index"]
    fill(cluster.endpoints, writes)
    with cluster.client(timeout=20.0) as client:
        for _ in range(2):  # the log is compacted only up to the older of two snapshots
            client.set("small", "")
            client.snapshot(leader.endpoint)
    eventually("the missed entries are compacted", lambda: leader.status()["compacted_index"] > missed)
    term = leader.status()["term"]
    with RecordedLoad(cluster.endpoints) as load:
        committed = leader.status()["commit_index"]
        away.start()
        eventually(f"{away.name} gets a snapshot", lambda: gets_a_snapshot(cluster, away))
        away.kill()
        away.start()
        started = time.monotonic()

        def has_what_it_missed():
            report = cluster.statuses([away]).get(away.name, {})
            return int(report.get("last_applied") or 0) >= committed

        eventually(f"{away.name} has what it missed", has_what_it_missed, 60.0)
        took_seconds = time.monotonic() - started
        load.wait_for(100)
        # In the short run the snapshot has only two pieces, so its arrival is checked in the log.
        assert "installing a snapshot" in away.log() and "loaded the snapshot" in away.log()
        assert leader.status()["role"] == "leader" and leader.status()["term"] == term
    assert load.unknown == 0 and load.longest_call_seconds < 2.0, load.summary()
    load.check(cluster)
    return took_seconds


def test_a_lagging_follower_catches_up_from_a_snapshot_under_load(make_cluster):
    catch_up(make_cluster(snapshot=OFTEN), 1_000)


@pytest.mark.long
def test_a_follower_catches_up_after_missing_200_000_writes(make_cluster):
    """The nodes have the default settings."""
    print(f"up to date after {catch_up(make_cluster(), 200_000):.1f} s")


def test_all_nodes_start_from_snapshots_and_from_the_older_one_if_the_newest_is_damaged(make_cluster):
    cluster = make_cluster(snapshot=OFTEN)
    with RecordedLoad(cluster.endpoints) as load:
        fill(cluster.endpoints, 600)
        eventually("two snapshots each", lambda: all(len(snapshots_of(node)) == 2 for node in cluster.running), 30.0)
    load.check(cluster)
    before = contents(cluster.endpoints)
    for node in cluster.nodes.values():
        node.kill()
    for node in cluster.nodes.values():
        node.start()
    cluster.wait_converged()
    assert contents(cluster.endpoints) == before
    assert all("loaded the snapshot of the first" in node.log() for node in cluster.nodes.values())

    leader = cluster.leader()
    for node in cluster.nodes.values():
        node.kill()
    older, newest = snapshots_of(leader)[-2:]  # there are three if the kill came before the oldest was removed
    flip_a_byte(newest)
    cluster.expected_complaints.append(str(newest))
    for node in cluster.nodes.values():
        node.start()
    cluster.wait_converged()
    assert contents(cluster.endpoints) == before
    assert f"{newest}: snapshot corrupt at byte" in leader.log() and "will be replaced" in leader.log()
    assert f"loaded the snapshot of the first {int(older.stem)} entries" in leader.log()

    eventually("the damaged snapshot is replaced", lambda: not leader.status()["snapshot_damage"])
    leader.kill()
    for path in snapshots_of(leader):
        flip_a_byte(path)
        cluster.expected_complaints.append(str(path))
    leader.start()  # the first segment of its log still exists
    cluster.wait_converged()
    assert contents(cluster.endpoints) == before


@pytest.mark.essential
def test_backup_wipe_restore(make_cluster, tmp_path):
    """Keys and revisions are the same as before, and a client of the old cluster keeps working."""
    cluster = make_cluster(snapshot=OFTEN)
    file = tmp_path / "backup"
    with Client(cluster.endpoints, timeout=20.0) as client:
        fill(cluster.endpoints, 600)
        client.delete("filler/7")
        before, printed = contents(cluster.endpoints), cluster.run(*PATIENT_CLI, "range", "").stdout
        old_watch = client.watch("nothing", since=601)
        answer = json.loads(cluster.run(*PATIENT_CLI, "-o", "json", "backup", str(file)).stdout)
        assert answer["bytes"] == file.stat().st_size
        client.set("filler/1", "after the backup")
        restored_us = time.time_ns() // 1000
        made = wipe_and_restore(cluster, file)
        assert all(f"{len(before)} keys at revision 601" in line for line in made), made
        assert contents(cluster.endpoints) == before
        assert cluster.run(*PATIENT_CLI, "range", "").stdout == printed
        assert restored_us < client.set("filler/1", "again") < time.time_ns() // 1000
        with pytest.raises(Compacted):
            next(old_watch)
    cluster.wait_converged()
    assert len({report["cluster_id"] for report in cluster.statuses().values()}) == 1


def test_writes_that_discover_a_restore_get_correct_results(make_cluster, tmp_path):
    cluster = make_cluster(1)
    file = tmp_path / "backup"
    with cluster.client(timeout=20.0) as holder, cluster.client(timeout=20.0) as writer:
        lock = Lock(holder, "lock", ttl=600)
        lock.acquire()
        created = writer.set("k", "v")
        cluster.run("zraft-cli", "backup", str(file))
        wipe_and_restore(cluster, file)
        with pytest.raises(LockLost):
            holder.set("guarded", "x", ttl=600, fence=lock)
        assert writer.txn([txn.key("k").create_revision == created], [txn.put("expiring", "v", ttl=600)]).succeeded
        assert writer.get_entry("expiring").lease and writer.get("guarded") is None


def test_each_restore_of_a_backup_starts_a_new_history(make_cluster, tmp_path):
    cluster = make_cluster(1)
    file = tmp_path / "backup"
    with cluster.client(timeout=20.0) as old:
        in_backup = Lock(old, "in the backup", ttl=600)
        in_backup.acquire()
        early_fence = in_backup.held
        cluster.run("zraft-cli", "backup", str(file))
        wipe_and_restore(cluster, file)
        for _ in ("before the client has noticed the restore", "and after"):
            with pytest.raises(LockLost):
                old.set("guarded", "x", fence=in_backup)
        assert not old.txn([early_fence], then=[]).succeeded
        first = Lock(old, "lock", ttl=600)
        first.acquire()
        old.set("key/lost", "x")
        mirror = Mirror(old, "key/")
        first_token, first_fence = first.token, first.held
        wipe_and_restore(cluster, file)
        with cluster.client(timeout=20.0) as new, Lock(new, "lock") as second:
            assert first_token < second.token < 2**53
            assert not new.txn([first_fence], then=[]).succeeded
            keys = [b"key/%02d" % number for number in range(20)]
            for key, client in zip(keys, [new, old] * 10, strict=True):
                client.set(key, "x")
            assert [entry.key for entry in new.range("key/")] == keys
            assert first.lost
            with mirror:
                eventually("the mirror reloads", lambda: sorted(mirror) == keys)


def leads(cluster, node):
    return cluster.statuses([node]).get(node.name, {}).get("role") == "leader"


def test_force_new_cluster_recovers_the_last_surviving_node(make_cluster):
    cluster = make_cluster(snapshot=OFTEN)
    with Client(cluster.endpoints, timeout=10.0) as client:
        for number in range(500):
            client.set(f"k{number % 50}", str(number))
    cluster.wait_converged()
    before = contents(cluster.endpoints)
    survivor, *others = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.kill()
    command = [sys.executable, "-m", "zraft.cli.node", str(survivor.config_path), "--force-new-cluster", "--yes"]
    with open(survivor.log_path, "ab") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            eventually("it leads", lambda: leads(cluster, survivor))
        finally:
            process.terminate()
    assert process.returncode == 0
    survivor.start()
    eventually("it leads", lambda: leads(cluster, survivor))
    assert contents(survivor.endpoint) == before
    assert [member["id"] for member in survivor.status()["members"]] == ["n1"]
    assert (cluster.folder / "n1" / "before-recovery-1" / "meta").exists()
    with Client(survivor.endpoint) as client:
        client.set("k1", "of the new cluster")
    for node in others:
        node.start()
    leader = eventually("one of them leads", lambda: next((node for node in others if leads(cluster, node)), None))
    words = f"a frame from '{leader.name}' was dropped: it belongs to cluster"
    eventually("it is refused", lambda: words in survivor.log())
    assert contents(survivor.endpoint) != before
    assert contents([node.endpoint for node in others]) == before
