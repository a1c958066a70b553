"""zraft-etcd in front of real nodes, some of which fail."""

import time

from tests.interop.etcd_cases import GRANT, KEEPALIVE, PUT, RANGE, key, put
from tests.interop.etcd_probe import Probe, Stream, encode
from tests.interop.gateways import Gateways
from zraft.auth import directory as folder
from zraft.protocol.kinds import Role
from zraft.testing import Cluster


def test_watches_and_leases_outlive_their_node(gateways: Gateways) -> None:
    cluster = gateways.cluster
    leader = cluster.leader().name
    probe = Probe(gateways.urls[list(cluster.nodes).index(leader)])
    other = Probe(next(url for node, url in zip(cluster.nodes, gateways.urls, strict=True) if node != leader))
    assert probe.send(GRANT, {"ID": 7, "TTL": 5}).status == 200
    assert probe.send(PUT, put("leased", lease=7)).status == 200
    watch = Stream(probe.connect(None), "/v3/watch", encode({"create_request": key("w/", "w0")}))
    assert watch.take(1)[0]["result"]["created"]

    written = []
    for number in range(40):
        if number == 10:
            cluster.kill_node(leader)
        if other.send(PUT, put(f"w/{number:02d}")).status == 200:
            written.append(number)
        assert "TTL" in probe.send(KEEPALIVE, {"ID": 7}).json["result"]
        time.sleep(0.05)
    events = [event for answer in watch.take(len(written)) for event in answer["result"]["events"]]
    watch.hang_up()

    assert written == list(range(40))
    revisions = [int(event["kv"]["mod_revision"]) for event in events]
    assert revisions == list(range(revisions[0], revisions[0] + 40))
    assert probe.send(RANGE, key("leased")).json["count"] == "1"


def test_a_gateway_is_limited_to_the_role_of_its_credentials() -> None:
    with Cluster(auth=True) as cluster:
        assert cluster.credentials is not None
        reader = folder.add(cluster.credentials.parent, "reader", Role.READ)
        cluster.start()
        with cluster.client() as client:
            client.set("pr/a", "1")
        with Gateways(cluster, reader) as gateways:
            probe = Probe(gateways.urls[0])
            assert probe.send(RANGE, key("a")).json["count"] == "1"
            refused = probe.send(PUT, put("a", "2"))
            assert (refused.status, refused.json["message"]) == (403, "etcdserver: permission denied")
