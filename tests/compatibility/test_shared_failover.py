"""Programs of the previous release and current ones share each recipe while the leader is killed."""

import pytest

from tests.compatibility.contenders import QUEUE, STOP, TIMEOUT_SECONDS, WORKERS
from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.local.cluster import eventually
from zraft.recipes import Queue

TTL = "ttl=600"
"""Nothing expires, so only the failover can make a holder lose its place."""


@pytest.fixture
def cluster(released_code):
    """Three nodes, of which only n2 runs the current version."""
    with Cluster(released_code, election_timeout_ms=[600, 1200]) as cluster:
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        yield cluster
        cluster.wait_converged(TIMEOUT_SECONDS)
        assert cluster.complaints() == []


@pytest.fixture
def programs(released_code, cluster):
    with interpreter(released_code, cluster) as old, interpreter(CURRENT_CODE, cluster) as new:
        yield old, new


def fail_over(cluster, leader, meanwhile=lambda: None):
    """Let a node lead, and kill it. Start it again once the others have a leader, and `meanwhile` has returned."""
    cluster.lead(leader)
    cluster.kill_node(leader)
    cluster.leader(TIMEOUT_SECONDS)
    meanwhile()
    cluster.restart_node(leader)
    cluster.wait_following(leader, TIMEOUT_SECONDS)


@pytest.mark.sample(1)
@pytest.mark.parametrize("order", [1, -1], ids=["old holds", "new holds"])
def test_holders_keep_their_places_and_hand_over_to_waiters_of_the_other_version(cluster, programs, order):
    holder, waiter = programs[::order]
    for program in programs:
        program(f"(lock := Lock(client, 'lock', {TTL})), (election := Election(client, 'election', {TTL}))")
        program(f"(permit := Semaphore(client, 'permits', 2, {TTL})), (queue := Queue(client, 'jobs', {TTL}))")
        assert program("permit.acquire(timeout=15)")
        program("(replica := Replicated(client, 'gallery', import_module('gallery').Gallery)).position")
    assert holder("lock.acquire(timeout=15), election.campaign('holder', timeout=15)") == [True, True]
    assert holder("queue.put('job') and (item := queue.take(15)).attempts") == 1
    tokens = holder("lock.token, permit.token, election.token")

    waiter(f"(second_permit := Semaphore(client, 'permits', 2, {TTL}))")
    calls = [
        "lock.acquire() and lock.token",
        "second_permit.acquire() and second_permit.token",
        "election.campaign('waiter') and election.token",
        "queue.take()",
    ]
    waiter(f"(waits := [pool.submit(eval, call, globals()) for call in {calls}])")
    lines = "[len(client.range(name)) for name in ('lock/', 'permits/', 'election/')]"
    eventually("the waiter has lined up", lambda: holder(lines) == [2, 3, 2], TIMEOUT_SECONDS)

    added = []

    def check_unchanged():
        for program in programs:
            added.append(len(added))
            assert program(f"replica.call.add({added[-1]})") == len(added)
        assert holder("client.txn([lock.held, permit.held, election.held], then=[]).succeeded")
        assert waiter("[wait.done() for wait in waits]") == [False] * 4
        assert waiter("election.leader().value") == "holder" and waiter(lines) == [2, 3, 2]

    for leader in ("n1", "n2"):  # one of each version
        fail_over(cluster, leader, check_unchanged)

    assert holder("lock.release(), permit.release(), election.resign(), item.give_back(delay=0)")[-1]
    assert min(waiter("[wait.result(60) for wait in waits[:3]]")) > max(tokens)
    assert waiter("(item := waits[3].result(60)).value, item.attempts, item.done()") == ["job", 2, True]
    assert holder("election.leader().value, lock.acquire(timeout=0), permit.acquire(timeout=0)") == [
        "waiter",
        False,
        False,
    ]
    assert [program("replica.call.read(), replica.error") for program in programs] == [[[repr(added), []], None]] * 2


@pytest.mark.long
def test_under_contention_each_job_is_acknowledged_once_and_the_lock_has_one_holder(cluster, programs, tmp_path):
    def everywhere(expression):
        return [program(f"contenders.{expression}") for program in programs]

    def collect(records):
        return sorted(record for each in everywhere(records) for record in each)

    for program in programs:
        program(f"(contenders := import_module('contenders').Contenders({cluster.endpoints}, '{tmp_path}/holder'))")
    for leader in ("n1", "n2", "n3"):
        everywhere("wait_for_progress()")
        fail_over(cluster, leader, lambda: everywhere("wait_for_progress()"))

    with cluster.client(TIMEOUT_SECONDS) as client:
        queue = Queue(client, QUEUE)
        everywhere("stop_producing_and_counting()")
        eventually("the queue is empty", lambda: queue.size() == 0, TIMEOUT_SECONDS)
        for _ in range(WORKERS * len(programs)):
            queue.put(STOP)
        everywhere("join_workers()")

        assert collect("acknowledged") == [[job, 2 if job.startswith("retried") else 1] for job in collect("produced")]
        numbers_by_token = [number for _, number in collect("counted")]
        assert numbers_by_token == list(range(1, int(client.get("count")) + 1))
        assert client.range(f"{QUEUE}/claims/") == client.range("lock/") == []
