"""Workers of several versions share a queue through the loss of the leader, on old nodes and on current ones."""

from contextlib import ExitStack

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.local.cluster import eventually
from zraft.recipes import Queue

START_WORKER = "(worker := import_module('queue_worker').QueueWorker(client, 'jobs'))"
JOBS = 37


@pytest.mark.parametrize("nodes", ["0.5.0", "0.6.0", "current"])
def test_no_job_is_lost_when_the_leader_is_killed(releases, nodes):
    codes = {"0.5.0": releases["0.5.0"], "0.6.0": releases["0.6.0"], "current": CURRENT_CODE}
    with Cluster(codes[nodes], election_timeout_ms=[600, 1200]) as cluster, ExitStack() as stack:
        cluster.start()
        client = stack.enter_context(cluster.client(timeout=30))
        queue = Queue(client, "jobs")
        workers = {version: stack.enter_context(interpreter(code, cluster)) for version, code in codes.items()}
        for worker in workers.values():
            worker(START_WORKER)
        expected = []

        def put(values):
            for value in values:
                queue.put(value)
                expected.append(value)

        def started(label):
            return [[value for value in worker("worker.started") if label in value] for worker in workers.values()]

        def give_each_worker_one_job(label):
            """A worker keeps such a job until it is told to go on, so the others must wake up too."""
            put(f"hold {label} {number}" for number in range(len(workers)))
            eventually(f"each worker has a job {label}", lambda: all(started(label)), 60)

        def drain():
            for worker in workers.values():
                worker("worker.may_finish.set()")
            eventually("the queue is empty", lambda: queue.size() == 0, 60)
            for worker in workers.values():
                worker("worker.may_finish.clear()")

        def kill_leader():
            leader = cluster.leader()
            leader.kill()
            return leader

        give_each_worker_one_job("before the kills")
        put(f"backlog {number}" for number in range(JOBS))
        killed = kill_leader()  # with claimed and waiting jobs
        drain()
        killed.start()
        cluster.wait_following(killed)

        kill_leader()  # with idle workers
        give_each_worker_one_job("after the kills")
        drain()

        assert {value for values in started("") for value in values} == set(expected)
        acknowledged = [value for worker in workers.values() for value in worker("worker.acknowledged()")]
        assert sorted(acknowledged) == sorted(expected)
        assert cluster.complaints() == []
