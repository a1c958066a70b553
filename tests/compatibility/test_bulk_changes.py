"""Large values and bulk deletes of feature level 3 give released clients a correct result or a clear error."""

import pytest

from tests.compatibility.released import Cluster, releases_since, run_python
from zraft import Compacted
from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES
from zraft.recipes import Mirror

RELEASED_CLIENT = """
import sys, zraft

with zraft.Client(sys.argv[1], timeout=20) as client:
    since = int(sys.argv[2])
    print(len(client.get("large")), len(client.watch("large", since=since).next(20).value))
    print(client.watch("bulk/0007", since=since).next(20).value)
    try:
        print(client.watch("bulk/", prefix=True, since=since).next(20).key.decode())
    except zraft.ZraftError as error:
        print(error.since - since)
"""


@pytest.mark.parametrize(
    ("version", "prefix_watch"),
    [("0.1.0", "1"), ("0.2.0", "1"), *((version, "bulk/0000") for version in releases_since("0.3.0"))],
)
def test_clients_of_all_versions_follow_a_bulk_delete(cluster, releases, version, prefix_watch):
    """Clients before 0.3.0 cannot receive a revision in fragments, so their watch reports the revision it missed."""
    largest = bytes(MAX_LARGE_VALUE_BYTES)
    with cluster.client(timeout=20) as client:
        client.set_many({f"bulk/{number:04}": "" for number in range(9_000)})
        since, calls = client.revision(), []
        with Mirror(client, "bulk/", on_change=calls.append) as mirror:
            watch = client.watch("bulk/", prefix=True, since=since)
            assert client.delete_prefix("bulk/") == 9_000
            assert mirror.wait_for(since + 1, 20) and not mirror
            assert len({watch.next(20).key for _ in range(9_000)}) == 9_000
        client.set("large", largest)
        assert client.cas("large", largest, largest)
        done = run_python(releases[version], "-c", RELEASED_CLIENT, ",".join(cluster.endpoints), str(since))
        client.delete("large")
    assert list(map(len, calls)) == [9_000]
    assert done.stdout.split() == ["1572864", "1572864", "None", prefix_watch], done.stderr


def test_compaction_is_reported_by_a_node_that_has_no_fragments(releases):
    with Cluster(releases["0.2.0"], nodes=1) as cluster:
        cluster.start()
        with cluster.client(timeout=20) as client:
            revisions = [client.set("k", "") for _ in range(5)]
            client.compact_history(revisions[-1])
            with pytest.raises(Compacted) as caught:
                client.watch("k", since=revisions[0]).next(20)
    assert caught.value.since == revisions[-2]


@pytest.mark.parametrize("version", ["0.1.0", "0.3.0"])
def test_a_busy_watch_polls_a_node_that_has_no_streams(releases, version):
    with Cluster(releases[version], nodes=1) as cluster:
        cluster.start()
        with cluster.client(timeout=20) as client:
            watch = client.watch("k")
            for _ in range(10):
                assert client.set("k", "") == watch.next(20).revision
