"""The job records and the summary of deletions that 0.7.0 stored keep their meaning (printshop_data.py)."""

import pytest

from tests.compatibility import opened_archive, printshop
from tests.compatibility.archives import extract
from tests.compatibility.opened_archive import only_the_directory
from tests.compatibility.printshop import TIMEOUT_SECONDS
from tests.compatibility.printshop_data import ARCHIVES, QUEUES, list_jobs
from tests.compatibility.released import CURRENT_CODE, cli
from zraft import Client, Compacted
from zraft.recipes import Queue, QueueCounts

expected, opened = opened_archive.expected, opened_archive.opened


NEXT_ATTEMPTS = {
    "requeued": 1,
    "failed": 2,
    "failed twice": 3,
    "timed out": 2,
    "delayed retry": 2,
    "claimed retry": 3,
    "crashed": 2,
    "claimed after a crash": 3,
    "stopped after a crash": 2,
    "dead after crashes": 1,
}


@pytest.fixture(scope="module", params=ARCHIVES)
def folder(tmp_path_factory, request):
    """The directory that contains the extracted archive. Tests only read it."""
    return extract(ARCHIVES[request.param], tmp_path_factory.mktemp("printshop"))


def test_keys_and_leases_are_unchanged(opened, expected):
    assert opened.found == expected["contents"]


@pytest.mark.sample
@pytest.mark.parametrize("name", QUEUES)
def test_every_job_keeps_its_id_attempts_and_error(opened, expected, name):
    cluster, client, _ = opened
    queue, ids = Queue(client, name), expected["ids"][name]
    assert queue.counts() == QueueCounts(waiting=5, delayed=3, claimed=2, dead=2)
    jobs = list_jobs(cluster, name)
    assert jobs == expected["jobs"][name]
    assert {job["value"]: job["id"] for job in jobs} == ids

    assert queue.cancel(ids["unwanted retry"])  # only its record leads from the id to its key
    cli(CURRENT_CODE, "-e", cluster.endpoints[0], "queues", "requeue", name, ids["dead after crashes"])
    drained = printshop.drain(client, name)
    assert {value: attempts for value, (_, attempts, _) in drained.items()} == NEXT_ATTEMPTS
    drained |= printshop.drain(client, f"{name}/dead")
    by_the_release = expected["drained"][name] | expected["drained"][f"{name}/dead"]
    assert drained == {value: job for value, job in by_the_release.items() if value != "unwanted retry"}
    assert client.range(f"{name}/") == []


@only_the_directory
@pytest.mark.parametrize(("prefix", "next_key"), [("printers/", b"printers/b"), ("absent", b"absent")])
def test_the_watch_of_a_quiet_prefix_starts_before_the_history(opened, expected, prefix, next_key):
    assert first_key(opened.client, prefix, expected["before_deletions"]) == next_key


@only_the_directory
@pytest.mark.parametrize("prefix", ["trays/", "spool/", "session"], ids=["delete", "range delete", "end of a lease"])
def test_no_watch_misses_a_summarized_deletion(opened, expected, prefix):
    with pytest.raises(Compacted):
        first_key(opened.client, prefix, expected["before_deletions"])


def first_key(client: Client, prefix: str, since: int) -> bytes:
    return client.watch(prefix, prefix=True, since=since).next(TIMEOUT_SECONDS).key
