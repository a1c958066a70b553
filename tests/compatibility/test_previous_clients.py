"""Clients of the previous release on current nodes: bulk changes, and a cluster that is replaced under them."""

import shutil
from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, ask, cli, run_python, start_python
from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES
from zraft.recipes import Mirror

WATCHER = """
import sys, zraft

with zraft.Client(sys.argv[1], timeout=20) as client:
    since = int(sys.argv[2])
    print(len(client.get("large")), len(client.watch("large", since=since).next(20).value))
    print(client.watch("bulk/0007", since=since).next(20).value)
    print(client.watch("bulk/", prefix=True, since=since).next(20).key.decode())
"""
WRITER = """
import sys, zraft
with zraft.Client(sys.argv[1], timeout=20.0) as client:
    for key in sys.stdin:
        try:
            client.set(key.strip(), "")
            print("acknowledged", flush=True)
        except zraft.OutcomeUnknown:
            print("unknown", flush=True)
"""


def test_both_versions_follow_a_bulk_delete(cluster, released_code):
    largest = bytes(MAX_LARGE_VALUE_BYTES)
    with cluster.client(timeout=20) as client:
        client.set_many({f"bulk/{number:04}": "" for number in range(9_000)})
        since, calls = client.revision(), []
        with Mirror(client, "bulk/", on_change=calls.append) as mirror:
            watch = client.watch("bulk/", prefix=True, since=since)
            assert client.delete_prefix("bulk/") == 9_000
            assert mirror.wait_for(since + 1, 20) and not mirror
            assert len({watch.next(20).key for _ in range(9_000)}) == 9_000
        client.set("large", largest)
        assert client.cas("large", largest, largest)
        done = run_python(released_code, "-c", WATCHER, ",".join(cluster.endpoints), str(since))
        client.delete("large")
    assert list(map(len, calls)) == [9_000]
    assert done.stdout.split() == ["1572864", "1572864", "None", "bulk/0000"], done.stderr


@pytest.mark.parametrize("way", ["bootstrap", "restore"])
def test_no_session_is_shared_across_histories(way: str, released_code: Path, tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    with Cluster(CURRENT_CODE, 1) as cluster:
        (node,) = cluster.nodes.values()
        cluster.start()
        cli(CURRENT_CODE, "-e", node.endpoint, "backup", backup)
        with start_python(released_code, "-c", WRITER, node.endpoint) as old:
            for has_session in (False, True):
                node.kill()
                shutil.rmtree(node.config["data_dir"])
                if way == "restore":
                    cli(CURRENT_CODE, "-c", str(node.config_path), "restore", backup)
                cluster.start()
                if not has_session:
                    assert ask(old, "first") == "acknowledged\n"
                    continue
                # This session is opened at the same log index as the one that the old client still uses.
                with cluster.client(timeout=20.0) as new:
                    keys = [f"new/{number}" for number in range(20)]
                    for key in keys:
                        new.set(key, "")
                    keys += [key for key in ("old/1", "old/2", "old/3") if ask(old, key) == "acknowledged\n"]
                    assert keys[-2:] == ["old/2", "old/3"]
                    assert [key for key in keys if new.get(key) is None] == []
