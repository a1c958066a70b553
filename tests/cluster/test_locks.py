"""Locks and parties with threads and a real cluster."""

import _thread
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from zraft import Closed, LockLost
from zraft.local.cluster import eventually
from zraft.recipes import Election, Lock, Party, Semaphore


@pytest.fixture
def pool():
    with ThreadPoolExecutor(6) as pool:
        yield pool


@pytest.fixture
def client(cluster, pool):
    """A client that closes before the pool does, which interrupts any waits that a failed test leaves behind."""
    with cluster.client(timeout=20) as client:
        yield client


@pytest.mark.parametrize("limit", [1, 3])
def test_threads_share_an_object(client, pool, limit):
    lock = Lock(client, "shared-lock") if limit == 1 else Semaphore(client, "shared-semaphore", limit)
    inside, full = threading.Semaphore(limit), threading.Barrier(limit)

    def work(_):
        with lock:
            assert inside.acquire(blocking=False)
            full.wait(20)
            client.set("shared-data", "", fence=lock)
            inside.release()
            return lock.token

    assert len(set(pool.map(work, range(18)))) == 18


def test_a_thread_that_lost_the_lock_cannot_fence_as_the_next_holder(client, pool):
    lost = threading.Event()
    with Lock(client, "broken", ttl=600, on_lost=lost.set) as lock:
        client.delete(lock.key)
        assert lost.wait(20)
        assert not pool.submit(lock.acquire, 0.2).result()
        second = pool.submit(lock.acquire)
        with pytest.raises(LockLost):
            client.set("shared-data", "stale", fence=lock)
    assert second.result(20)
    client.set("shared-data", "on behalf of the second thread", fence=lock)
    lock.release()
    assert client.range("broken/") == []


def test_a_block_can_end_in_another_thread(client, pool):
    lock = Lock(client, "handed-over").__enter__()
    pool.submit(lock.__exit__, None, None, None).result()
    assert pool.submit(lock.acquire, blocking=False).result()
    lock.release()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_sees_the_lock_of_a_foreign_thread_as_lost(client):
    lock = Lock(client, "foreign")
    _thread.start_new_thread(lock.acquire, ())  # `threading` does not know it, as with threads of uWSGI or Qt
    eventually("the thread has the lock", lambda: lock.token)
    if (child := os.fork()) == 0:
        try:
            os._exit(0 if lock.lost else 1)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    lock.release()


def test_closing_the_client_ends_a_wait(client, pool):
    Lock(client, "closing").acquire()
    waiter = pool.submit(Lock(client, "closing").acquire)
    eventually("the thread waits", lambda: len(client.range("closing/")) == 2)
    client.close()
    with pytest.raises(Closed):
        waiter.result(20)


def test_recipes_work_when_their_prefix_exceeds_the_response_limit(make_cluster):
    with make_cluster(1).client(timeout=30) as client:
        client.set_many({f"orders/{number}": bytes(1_000_000) for number in range(5)})
        with Lock(client, "orders") as lock:
            assert Election(client, "orders").leader() == (lock.key, b"writer")
        for number in range(5):
            Party(client, "orders", ttl=600).join(bytes([number]) * 1_000_000)
        assert [member.value[0] for member in Party(client, "orders").members()] == list(range(5))


def test_waiters_and_members_survive_an_outage(make_cluster, pool):
    cluster = make_cluster(1)
    with cluster.client(timeout=0.5) as client, cluster.client(timeout=20) as observer:
        holder, party = Lock(client, "report", ttl=2), Party(client, "workers", ttl=2)
        holder.acquire()
        party.join("me")
        first_key = party.key
        waiter = pool.submit(Lock(client, "report", ttl=2).acquire)
        cluster.kill_node("n1")
        eventually("the leases are lost", lambda: holder.lost and party.lost)
        time.sleep(1.5)  # several request timeouts
        cluster.restart_node("n1")
        assert waiter.result(30)
        members = Party(observer, "workers").members
        eventually("the member is back", lambda: party.key != first_key and members() == [(party.key, b"me")])
