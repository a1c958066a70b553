"""A release opens what this version writes at its feature level, and refuses a higher level without changing it."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, run_python
from zraft.protocol.levels import HIGHEST_LEVEL, LEVEL_3, LEVEL_4


def cli(code: Path, *arguments: object) -> tuple[int, str]:
    done = run_python(code, "-m", "zraft.cli.main", *map(str, arguments))
    return done.returncode, done.stderr


@pytest.mark.parametrize(("version", "level"), [("0.3.0", LEVEL_3), ("0.5.0", LEVEL_4)])
def test_a_restore_does_not_end_rollback_but_finalizing_does(
    releases: dict[str, Path], tmp_path: Path, version: str, level: int
) -> None:
    released_code = releases[version]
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
        assert cli(CURRENT_CODE, "-e", node.endpoint, "backup", tmp_path / "before")[0] == 0
        assert cli(released_code, "inspect", tmp_path / "before")[0] == 0
        restore("before")
        for code in (CURRENT_CODE, released_code):
            start(code)
            assert client.status()[0]["feature_level"] == level
            assert node.stop() == 0

        start(CURRENT_CODE)
        assert client.finalize_upgrade() == HIGHEST_LEVEL
        assert cli(released_code, "-e", node.endpoint, "backup", tmp_path / "finalized")[0] == 0
        status, message = cli(released_code, "inspect", tmp_path / "finalized")
        assert status == 1 and f"feature level is {HIGHEST_LEVEL}" in message
        assert node.stop() == 0
        assert_refused()

        start_of_log = len(node.log())
        restore("finalized")  # leaves an empty log, so only the snapshot has the level
        assert_refused()
        assert f"level {HIGHEST_LEVEL}" in node.log()[start_of_log:]
