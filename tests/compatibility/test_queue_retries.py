"""Workers of 0.2.0 handle the delayed, retried and dead items of current clients, on nodes of either version."""

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.recipes import Queue


@pytest.mark.parametrize("old_nodes", [True, False])
def test_old_workers_respect_delays_and_leave_only_records_behind(releases, old_nodes):
    with Cluster(releases["0.2.0"] if old_nodes else CURRENT_CODE, nodes=1) as cluster:
        cluster.start()
        with cluster.client(timeout=15) as client, interpreter(releases["0.2.0"], cluster) as old:
            queue = Queue(client, "jobs", max_attempts=2, retry_delay=0)
            queue.put("dead")
            assert queue.take().give_back() and queue.take().give_back()
            queue.put("retried")
            assert queue.take().give_back(delay=600)
            assert old("(queue := Queue(client, 'jobs')).take(0), queue.size()") == [None, 1]

            queue.put("delayed", delay=1)
            assert old("(item := queue.take(30)).value, item.done()") == ["delayed", True]
            client.delete_prefix("jobs/claims/")
            assert old("(item := queue.take(30)).value, item.done()") == ["retried", True]
            assert old("(item := Queue(client, 'jobs/dead').take(30)).value, item.done()") == ["dead", True]
            left = [key.rpartition(b"/")[0] for key, _ in client.range("jobs/")]
            assert left == [b"jobs/.errors", b"jobs/dead/.errors"]

            for each in (queue, queue.dead_letters):
                each.work(print, until_empty=True, grace=30)
            assert client.range("jobs/") == []
