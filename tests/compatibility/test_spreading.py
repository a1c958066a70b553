"""Clients of this release and the previous one spread their reads and watches over the nodes of both."""

from tests.cluster.spreading import force_spreading, read_until_served, spread_reads
from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from tests.patience import PATIENT_SECONDS
from zraft import Client
from zraft.auth import directory
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role


def test_a_follower_of_either_version_serves_clients_of_both(released_code):
    with Cluster(CURRENT_CODE, nodes=2, election_timeout_ms=[1000, 2000]) as cluster:
        cluster.nodes["n2"].code = released_code
        cluster.start()
        with cluster.client(PATIENT_SECONDS) as client, interpreter(released_code, cluster) as old:
            force_spreading(client)
            old("client._thread.act(lambda core: core.force_spreading())")
            watch = client.watch("watched")
            old("bool(watch := client.watch('watched'))")

            def serve_the_old_client(follower):
                before = spread_reads(cluster, [follower])

                def is_served():
                    assert old("client.set('k', 'old'), client.get_text('k')")[1] == "old"
                    return spread_reads(cluster, [follower]) > before

                eventually("the follower serves the previous client", is_served, PATIENT_SECONDS)

            for leader, follower in (("n1", "n2"), ("n2", "n1")):
                cluster.lead(leader)
                read_until_served(cluster, client, [follower])
                for _ in range(40):  # more than one request of a stream
                    revision = client.set("watched", "")
                    assert client.revision() >= revision == watch.next(PATIENT_SECONDS).revision
                    assert old(f"watch.next({PATIENT_SECONDS}).revision") == revision
                serve_the_old_client(follower)
        assert cluster.complaints() == []
        assert not any(status["peer_undecodable"] for status in cluster.statuses().values())


def test_a_previous_node_denies_only_the_first_feed_of_a_restricted_client(released_code):
    with Cluster(released_code, nodes=1, auth=True) as cluster:
        credentials = directory.add(cluster.folder / "keys", "shop", Role.WRITE, [b"shop/"])
        cluster.start()
        with Client(cluster.endpoints, PATIENT_SECONDS, credentials) as client:
            for key in ("shop/a", "shop/b", "shop/c"):
                with client.watch(key) as watch:
                    assert client.set(key, "") == watch.next(PATIENT_SECONDS).revision
        assert cluster.statuses()["n1"]["refusals"]["forbidden"] == 1
