"""Makes clients of real nodes use a follower, and counts what it serves."""

from tests.patience import PATIENT_SECONDS
from zraft.local.cluster import eventually


def force_spreading(client):
    client._thread.act(lambda core: core.force_spreading())


def spread_reads(cluster, nodes):
    """Return how many reads these nodes have served as a client's home."""
    histograms = [status["requests"].get("read_any", {}).get("ok") for status in cluster.statuses(nodes).values()]
    return sum(sum(each["counts"]) for each in histograms if each)


def read_until_served(cluster, client, nodes, key="k"):
    """Read the client's own writes until one of these nodes has served such a read."""
    before = spread_reads(cluster, nodes)

    def is_served():
        value = str(client.set(key, ""))
        client.set(key, value)
        assert client.get(key) == value.encode()
        return spread_reads(cluster, nodes) > before

    eventually("a follower serves a read", is_served, PATIENT_SECONDS)
