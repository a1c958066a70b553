"""A node that restarts without a quorum serves what it had, unless 0.15.0 has written to its log."""

from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, cli, interpreter, run_python
from zraft import Client, Unavailable
from zraft.local.cluster import eventually

SECONDS = 60.0


def write_and_leave_n1_alone(cluster: Cluster, value: str) -> None:
    """Stop all nodes once n1 has applied the write, and start only n1, with this version."""
    with cluster.client(SECONDS) as client:
        client.set("color", value)
    cluster.wait_converged(SECONDS)
    for node in cluster.nodes.values():
        assert node.stop() == 0
    cluster.restart(CURRENT_CODE, "n1")


def refusal(cluster: Cluster) -> str:
    with Client(cluster.endpoints, 1.0) as client, pytest.raises(Unavailable) as raised:
        client.get("color", stale=True)
    return str(raised.value) if "salvage" in str(raised.value) else ""


def test_a_hint_does_not_outlive_a_rollback(releases: dict[str, Path], tmp_path: Path) -> None:
    released_code = releases["0.15.0"]
    with Cluster(CURRENT_CODE) as cluster:
        cluster.start_at_the_level_of(released_code)
        endpoints = ("-e", cluster.endpoints[0], "--timeout", "30")
        write_and_leave_n1_alone(cluster, "red")
        with interpreter(released_code, cluster) as evaluate:
            assert evaluate("client.get_text('color', stale=True, timeout=60)") == "red"
        cli(CURRENT_CODE, *endpoints, "backup", "--stale", tmp_path / "red")
        assert "red" in cli(CURRENT_CODE, "export", "--backup", tmp_path / "red")

        cluster.restart(released_code)
        write_and_leave_n1_alone(cluster, "green")
        eventually("n1 names salvage", lambda: refusal(cluster), SECONDS)
        for code in (CURRENT_CODE, released_code):
            done = run_python(code, "-m", "zraft.cli.main", *endpoints, "backup", "--stale", str(tmp_path / "green"))
            assert done.returncode == 1 and "salvage" in done.stderr

        cluster.restart(CURRENT_CODE, "n2")
        with Client(cluster.endpoints[0], SECONDS) as client:
            assert client.get_text("color", stale=True) == "green"
