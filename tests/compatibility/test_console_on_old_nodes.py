"""The web console shows released nodes, and reports the fields that they lack as unknown."""

import pytest

from tests.compatibility.released import Cluster, releases_since
from tests.web.console import Console
from zraft.local.cluster import eventually


@pytest.mark.parametrize(
    ("version", "has_terms", "link_state"),
    [
        ("0.1.0", False, "unknown"),
        ("0.2.0", False, "unknown"),
        *((version, True, "up") for version in releases_since("0.3.0")),
    ],
)
def test_the_cluster_view_shows_released_nodes(releases, version, has_terms, link_state):
    with Cluster(releases[version], nodes=2) as cluster, Console(cluster.endpoints[:1]) as console:
        cluster.start()
        began = console.get("/api/cluster")["time"]

        def sampled_view():
            view = console.get("/api/cluster")
            return view["time"] > began + 2 and view["quorum"] and all(node["role"] for node in view["nodes"]) and view

        view = eventually("several polls have completed", sampled_view)
    found = [(node["id"], node["log"]["terms"] is not None) for node in view["nodes"]]
    assert found == [("n1", has_terms), ("n2", has_terms)]
    assert {link["state"] for link in view["links"]} == {link_state}
