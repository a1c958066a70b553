"""The long poll for items needs only a new leader. An older one makes it fail at once, and logs nothing."""

import pytest

import zraft
from tests.compatibility.released import CURRENT_CODE, Cluster
from zraft.auth import directory
from zraft.client.waiting import finish
from zraft.protocol.kinds import Role
from zraft.recipes import QueueCounts
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.summaries import Summary, summarize_all
from zraft.recipes.queue.hints import count_available, wait_for_items, waited_queues
from zraft.recipes.waiting import Deadline

QUEUE = b"app/jobs"
CALLS = (
    lambda client: wait_for_items(client, QUEUE, Deadline(15)),
    lambda client: count_available(client, QUEUE),
    lambda client: waited_queues(client, b"", None),
)


def check_unsupported(client):
    for call in CALLS:
        with pytest.raises(zraft.Unsupported, match="runs an older version"):
            finish(call(awaited(client)))


def warnings_of(cluster):
    lines = [line for node in cluster.nodes.values() for line in node.log_path.read_text().splitlines()]
    return [line for line in lines if "unknown query" in line]


@pytest.mark.parametrize("version", ["0.5.0", "0.6.0"])
def test_only_the_version_of_the_leader_matters(releases, version, tmp_path):
    keys = tmp_path / "keys"
    directory.create(keys)
    restricted = directory.add(keys, "app", Role.WRITE, [b"app/"])
    with Cluster(releases[version], 2, tmp_path, keys=str(keys), election_timeout_ms=[1000, 2000]) as cluster:
        cluster.key = keys / "admin.key"
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        clients = [zraft.Client(cluster.endpoints, 15, each) for each in (restricted, cluster.key)]
        forwarded = [zraft.Client(node.endpoint, 15, restricted) for node in cluster.nodes.values()]
        for client in forwarded:
            client._thread._core.disable_discovery()
        clients += forwarded
        with clients[0], clients[1], clients[2], clients[3]:
            clients[0].set(QUEUE + b"/items/a", "")
            cluster.lead("n1")
            for client in clients * 2:
                check_unsupported(client)
            assert warnings_of(cluster) == []

            cluster.lead("n2")
            for client in clients:
                hinted, count, ((name, _),) = [finish(call(awaited(client))) for call in CALLS]
                assert (hinted, count, name) == (1, 1, QUEUE)

            cluster.lead("n1")
            for client in clients:
                check_unsupported(client)
            before = warnings_of(cluster)  # each client has found out with one poll
            cluster.wait_converged()
            for client in clients * 2:
                check_unsupported(client)
            assert warnings_of(cluster) == before
        assert cluster.complaints() == []


@pytest.mark.parametrize("version", ["0.1.0", "0.2.0"])
def test_the_oldest_nodes_lack_it_too(releases, version):
    with Cluster(releases[version], 1) as cluster:
        cluster.start()
        with cluster.client(15) as client:
            check_unsupported(client)


@pytest.mark.parametrize("version", ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_queues_are_listed_without_their_waiting_clients(releases, version):
    names = [b"app/%03d" % number for number in range(307)]
    with Cluster(releases[version], 1) as cluster:
        cluster.start()
        with cluster.client(15) as client:
            client.set_many({name + b"/items/0000000000000001-0123abcd": "job" for name in names})
            client.set(names[0] + b"/claims/0000000000000001-0123abcd", "")
            queues = finish(summarize_all(awaited(client), b""))
    claimed, *waiting = queues.values()
    assert list(queues) == names and claimed == Summary(QueueCounts(0, 0, 1, 0), None, None, 0)
    assert all(each.oldest_due_seconds > 86_400 and each.waiting_clients is None for each in waiting)
