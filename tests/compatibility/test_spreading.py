"""Clients that spread, beside the nodes and clients of 0.15.0, which leave everything to the leader."""

import pytest

from tests.cluster.spreading import force_spreading, read_until_served, spread_reads
from tests.compatibility.released import CURRENT_CODE, Cluster, run_python
from tests.patience import PATIENT_SECONDS
from zraft.actors.frontend.crowds import CROWD

CROWD_OF_CLIENTS = """
import asyncio, logging, sys, zraft

async def use(client, watch, number):
    for step in range(5):
        await client.set(f"own/{number}", str(step))
        values = await asyncio.gather(*(client.get(f"own/{number}") for _ in range(16)))
        assert set(values) == {b"%d" % step}
        assert (await watch.next(30)).value == b"%d" % step

async def main():
    clients = [zraft.AsyncClient(sys.argv[1], 30) for _ in range(int(sys.argv[2]))]
    watches = [await client.watch(f"own/{number}") for number, client in enumerate(clients)]
    await asyncio.gather(*map(use, clients, watches, range(len(clients))))
    for client in clients:
        await client.close()

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def released_code(releases):
    return releases["0.15.0"]


def test_a_current_follower_serves_only_under_a_current_leader(released_code):
    with Cluster(CURRENT_CODE, election_timeout_ms=[1000, 2000]) as cluster:
        cluster.nodes["n3"].code = released_code
        cluster.start()
        with cluster.client(PATIENT_SECONDS) as client:
            force_spreading(client)
            watch = client.watch("watched")

            def use():
                for _ in range(40):  # more than one request of a stream
                    revision = client.set("watched", "")
                    assert client.revision() >= revision == watch.next(PATIENT_SECONDS).revision

            for leader, follower in (("n1", "n2"), ("n3", None), ("n2", "n1")):
                cluster.lead(leader)
                served = spread_reads(cluster, ["n1", "n2"])
                use()
                if follower:
                    read_until_served(cluster, client, [follower])
                else:
                    assert spread_reads(cluster, ["n1", "n2"]) == served
            cluster.restart(released_code, "n1")  # a rollback of the client's home
            use()
        assert cluster.complaints() == []
        assert not any(status["peer_undecodable"] for status in cluster.statuses().values())


def test_a_crowd_of_previous_clients_ignores_the_advice_to_spread(cluster, released_code):
    served = spread_reads(cluster, cluster.nodes)
    done = run_python(released_code, "-c", CROWD_OF_CLIENTS, ",".join(cluster.endpoints), str(CROWD + 8))
    assert done.returncode == 0, done.stderr
    assert spread_reads(cluster, cluster.nodes) == served
