"""The offline commands keep a cluster's feature level, and the sessions without an order that level 6 adds."""

import json
from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, cli, run_python, set_through_json
from zraft.node.offline.state import read_state
from zraft.protocol.levels import LEVEL_5, LEVEL_6


def unordered_sessions(backup: Path) -> int:
    return sum(
        not session.is_ordered for session in read_state([backup.read_bytes()]).machine._sessions._by_use.values()
    )


@pytest.mark.parametrize("level", [LEVEL_5, LEVEL_6])
def test_inspect_recover_and_restore_keep_the_level(releases: dict[str, Path], level: int, tmp_path: Path) -> None:
    backup, released_code = tmp_path / "backup", releases["0.16.0"]
    oldest_code = released_code if level == LEVEL_5 else CURRENT_CODE
    with Cluster(CURRENT_CODE, 1) as cluster:
        (node,) = cluster.nodes.values()
        cluster.start_at_the_level_of(oldest_code)
        set_through_json(node, "in the snapshot")
        cli(CURRENT_CODE, "-c", node.config_path, "--timeout", "30", "backup", backup)
        assert unordered_sessions(backup) == (level == LEVEL_6)
        with cluster.client(30) as client:
            client.snapshot(node.endpoint)
        set_through_json(node, "in the log")
        node.kill()

        assert json.loads(cli(CURRENT_CODE, "-o", "json", "inspect", backup))["keys"] == 1
        cli(CURRENT_CODE, "inspect", node.config["data_dir"])
        by_release = run_python(released_code, "-m", "zraft.cli.main", "inspect", str(backup))
        assert by_release.returncode == 0 if level == LEVEL_5 else "feature level is 6" in by_release.stderr

        for command, keys in ((("--timeout", "0.5", "recover", "--yes"), 2), (("restore", "--replace", backup), 1)):
            cli(CURRENT_CODE, "-c", node.config_path, *command)
            cluster.restart(oldest_code)
            with cluster.client(30) as client:
                assert len(client.range("in the ")) == keys
            set_through_json(node, "afterwards")
            assert cluster.statuses()[node.name]["feature_level"] == level
            assert node.stop() == 0
