"""Programs written for the previous release keep working, whether the client or the nodes are upgraded first."""

import json
import socket
from pathlib import Path

import pytest

from tests.compatibility import old_program
from tests.compatibility.released import CURRENT_CODE, Cluster, run_python

PROGRAM = str(Path(old_program.__file__).resolve())


def run_program(client_code: Path, cluster: Cluster) -> dict[str, str | None]:
    """Run the program, and return each part's traceback or None."""
    with cluster.client() as client:
        for key, _ in client.range(""):  # left by an earlier run
            client.delete(key)
    with Cluster(cluster.code, nodes=0) as others, socket.socket() as nobody:
        node = others.start_joining("n4")
        nobody.bind(("127.0.0.1", 0))  # reserves a port without listening
        address = f"tcp://127.0.0.1:{nobody.getsockname()[1]}"
        given = old_program.Situation(cluster.endpoints, node.name, node.peer, node.endpoint, address)
        done = run_python(client_code, PROGRAM, json.dumps(given._asdict()))
    assert done.returncode == 0, done.stderr
    outcome: dict[str, str | None] = json.loads(done.stdout)
    return outcome


@pytest.fixture(scope="module")
def current_client(cluster: Cluster) -> dict[str, str | None]:
    """The results with a current client and current nodes."""
    return run_program(CURRENT_CODE, cluster)


@pytest.fixture(scope="module")
def old_client(cluster: Cluster, released_code: Path) -> dict[str, str | None]:
    """The results with a released client and current nodes."""
    return run_program(released_code, cluster)


@pytest.fixture(scope="module")
def old_nodes(released_code: Path) -> dict[str, str | None]:
    """The results with a current client and released nodes."""
    with Cluster(released_code) as old_cluster:
        old_cluster.start()
        return run_program(CURRENT_CODE, old_cluster)


@pytest.mark.parametrize("part", old_program.PARTS)
def test_everything_upgraded(current_client: dict[str, str | None], part: str) -> None:
    assert current_client[part] is None, current_client[part]


@pytest.mark.parametrize("part", old_program.PARTS)
def test_only_the_nodes_upgraded(old_client: dict[str, str | None], part: str) -> None:
    assert old_client[part] is None, old_client[part]


@pytest.mark.parametrize("part", old_program.PARTS)
def test_only_the_client_upgraded(old_nodes: dict[str, str | None], part: str) -> None:
    assert old_nodes[part] is None, old_nodes[part]
