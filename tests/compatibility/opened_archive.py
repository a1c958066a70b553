"""Fixtures that run a current node on a release's archive, which the test module's fixture `folder` has extracted."""

import json
import shutil
from typing import Any, NamedTuple

import pytest

from tests.compatibility import warehouse
from tests.compatibility.released import CURRENT_CODE, Cluster
from tests.unit.cli.programs import run_cli
from zraft import Client

only_the_directory = pytest.mark.parametrize("opened", ["data directory"], indirect=True)


class Opened(NamedTuple):
    cluster: Cluster
    client: Client
    found: dict[str, Any]
    """What was read before any test wrote."""


def restore_archived(node, backup):
    """The node's random port may be one that the backup names, and `restore` would then ask which members to use."""
    done = run_cli("-c", node.config_path, "restore", backup, "--members", "config")
    assert done.exit_code == 0, done.output


@pytest.fixture(scope="module")
def expected(folder):
    return json.loads((folder / "expected.json").read_text())


@pytest.fixture(scope="module", params=["data directory", "backup"])
def opened(folder, request):
    """A current node with that data, and a current client."""
    with Cluster(CURRENT_CODE, 1) as cluster:
        if request.param == "backup":
            restore_archived(cluster.nodes["n1"], folder / "backup")
        else:
            shutil.copytree(folder / "n1", cluster.folder / "n1")
        cluster.start()
        with cluster.client(15.0) as client:
            yield Opened(cluster, client, warehouse.contents(client))
        assert cluster.complaints() == []
