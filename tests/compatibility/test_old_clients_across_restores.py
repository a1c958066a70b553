"""Released clients lose no writes when their cluster is replaced, although 0.1.0 does not know of cluster ids."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, ask, start_python
from tests.unit.cli.programs import run_cli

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


def cli(*arguments: str) -> None:
    result = run_cli(*arguments)
    assert result.exit_code == 0, result.output


@pytest.mark.parametrize("way", ["bootstrap", "restore"])
def test_no_session_is_shared_across_histories(way: str, released_code: Path, tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    with Cluster(CURRENT_CODE, 1) as cluster:
        (node,) = cluster.nodes.values()
        cluster.start()
        cli("-e", node.endpoint, "backup", backup)
        with start_python(released_code, "-c", WRITER, node.endpoint) as old:
            for has_session in (False, True):
                node.kill()
                shutil.rmtree(node.config["data_dir"])
                if way == "restore":
                    cli("-c", str(node.config_path), "restore", backup)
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
