"""The web console shows released nodes, and reports the fields that they lack as unknown."""

from tests.compatibility.released import Cluster
from tests.web.console import Console
from zraft.local.cluster import eventually


def test_the_cluster_view_shows_released_nodes(released_code):
    with Cluster(released_code, nodes=2) as cluster, Console(cluster.endpoints[:1]) as console:
        cluster.start()
        began = console.get("/api/cluster")["time"]

        def sampled_view():
            view = console.get("/api/cluster")
            return view["time"] > began + 2 and view["quorum"] and all(node["role"] for node in view["nodes"]) and view

        view = eventually("several polls have completed", sampled_view)
    assert [(node["id"], node["log"]["terms"]) for node in view["nodes"]] == [("n1", None), ("n2", None)]
    assert {link["state"] for link in view["links"]} == {"unknown"}
