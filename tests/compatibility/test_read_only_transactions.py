"""Read-only transactions fall back to the log on nodes that do not know them as a query."""

import pytest

from tests.compatibility.released import Cluster
from zraft.client import txn


@pytest.mark.parametrize("stale", [False, True])
def test_a_released_node_serves_them(releases, stale):
    with Cluster(releases["0.2.0"], nodes=1) as cluster:
        cluster.start()
        with cluster.client(timeout=30) as client:
            client.set("a", "1")
            for expected in ("1", "2"):  # the first one also raises the feature level
                result = client.txn([txn.key("a").value == expected], [txn.get("a")], stale=stale)
                assert (result.succeeded, len(result.results)) == ((True, 1) if expected == "1" else (False, 0))
