"""The data directories of every release can be inspected and salvaged."""

import pytest

from tests.compatibility.released import Cluster
from tests.unit.cli.programs import run_cli


@pytest.mark.thorough
def test_a_killed_node_of_a_release(released_code, tmp_path):
    with Cluster(released_code, 1, tmp_path / "old") as cluster:
        cluster.start()
        with cluster.client() as client:
            client.set("key", "value")
    directory, file = tmp_path / "old" / "n1", tmp_path / "salvaged"
    assert run_cli("inspect", directory).exit_code == 0
    assert run_cli("salvage", directory, file).exit_code == 0
    assert run_cli("export", "--backup", file).stdout == '{"key": "key", "value": "value"}\n'
