"""0.3.0 opens what this version writes at feature level 3, and refuses level 4 without changing it."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.compatibility.released import CURRENT_CODE, Cluster, run_python
from zraft.protocol.levels import LEVEL_3, LEVEL_4


def cli(code: Path, *arguments: object) -> tuple[int, str]:
    done = run_python(code, "-m", "zraft.cli.main", *map(str, arguments))
    return done.returncode, done.stderr


def test_a_restore_does_not_end_rollback_but_finalizing_does(releases: dict[str, Path], tmp_path: Path) -> None:
    released_code = releases["0.3.0"]
    with Cluster(released_code, 1) as cluster, cluster.client(20.0) as client:
        (node,) = cluster.nodes.values()

        def start(code: Path) -> None:
            node.code = code
            cluster.start()
            assert client.get("key") == b"value"

        def restore(backup: str) -> None:
            assert node.stop() == 0
            shutil.rmtree(node.config["data_dir"])
            assert cli(CURRENT_CODE, "-c", node.config_path, "restore", tmp_path / backup)[0] == 0

        def assert_refused() -> None:
            node.code = released_code
            node.start()
            assert node.wait() != 0
            start(CURRENT_CODE)

        cluster.start()
        client.set("key", "value")
        assert cli(CURRENT_CODE, "-e", node.endpoint, "backup", tmp_path / "level-3")[0] == 0
        assert cli(released_code, "inspect", tmp_path / "level-3")[0] == 0
        restore("level-3")
        for code in (CURRENT_CODE, released_code):
            start(code)
            assert client.status()[0]["feature_level"] == LEVEL_3
            assert node.stop() == 0

        start(CURRENT_CODE)
        assert client.finalize_upgrade() == LEVEL_4
        assert cli(released_code, "-e", node.endpoint, "backup", tmp_path / "level-4")[0] == 0
        status, message = cli(released_code, "inspect", tmp_path / "level-4")
        assert status == 1 and "feature level is 4" in message
        assert node.stop() == 0
        assert_refused()

        start_of_log = len(node.log())
        restore("level-4")  # leaves an empty log, so only the snapshot has the level
        assert_refused()
        assert "level 4" in node.log()[start_of_log:]
