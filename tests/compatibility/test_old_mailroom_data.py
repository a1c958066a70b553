"""The queues of 0.6.0 can be drained from its log, snapshot and backup, with only the public API (mailroom_data.py)."""

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.compatibility import opened_archive
from tests.compatibility.archives import extract
from tests.compatibility.bank_data import list_items
from tests.compatibility.mailroom import TIMEOUT_SECONDS
from tests.compatibility.mailroom_data import ARCHIVES, IDLE_WORKERS, QUEUES
from zraft.recipes import Queue, QueueCounts

expected, opened = opened_archive.expected, opened_archive.opened


@pytest.fixture(scope="module", params=ARCHIVES)
def folder(tmp_path_factory, request):
    """The directory that contains the extracted archive. Tests only read it."""
    return extract(ARCHIVES[request.param], tmp_path_factory.mktemp("mailroom"))


def test_keys_and_leases_are_unchanged(opened, expected):
    assert opened.found == expected["contents"]
    places = [key for key, *_ in opened.found["keys"] if b"/.idle/" in bytes.fromhex(key)]
    assert len(places) == IDLE_WORKERS * len(QUEUES)


@pytest.mark.sample
@pytest.mark.parametrize("name", QUEUES)
def test_every_job_is_delivered_once_with_its_attempts(opened, expected, name):
    cluster, client, _ = opened
    queue = Queue(client, name)
    assert queue.counts() == QueueCounts(waiting=3, delayed=3, claimed=2, dead=1)
    assert list_items(cluster, name) == expected["items"][name]
    assert drain(queue) == [(b"waiting retry", 2), (b"waiting", 1), (b"from a transaction", 1)]
    assert queue.cancel(expected["unwanted"][name])

    # A worker that waits is woken, although the places ahead of it belong to dead workers and never expire.
    leases = {value: lease for *_, lease, value in expected["items"][name]}
    with ThreadPoolExecutor() as pool:
        taking = pool.submit(queue.take, TIMEOUT_SECONDS)
        assert not wait([taking], timeout=0.3).done
        client.revoke_lease(leases["delayed"])  # as if the delay had ended
        with taking.result() as item:
            assert (item.value, item.attempts) == (b"delayed", 1)

    for value in ("claimed by work", "claimed retry", "delayed retry"):
        client.revoke_lease(leases[value])
    handled = []
    queue.work(lambda item: handled.append((item.value, item.attempts)), until_empty=True)
    assert handled == [(b"claimed by work", 2), (b"claimed retry", 3), (b"delayed retry", 2)]
    assert [value for value, _ in drain(queue.dead_letters)] == [b"dead"]
    assert queue.counts() == QueueCounts(waiting=0, delayed=0, claimed=0, dead=0)


def drain(queue: Queue) -> list[tuple[bytes, int]]:
    """Finish all available jobs, and return their values and attempts."""
    taken = []
    for _ in range(queue.counts().waiting):
        with queue.take(TIMEOUT_SECONDS) as item:
            taken.append((item.value, item.attempts))
    assert queue.take(timeout=0) is None
    return taken
