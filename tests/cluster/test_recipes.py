"""All recipes on a real cluster, with both clients."""

import asyncio
import threading
import time

import pytest

from zraft import AsyncClient, InvalidRequest, LockLost
from zraft.local.cluster import eventually
from zraft.recipes import (
    AsyncCounter,
    AsyncElection,
    AsyncLock,
    AsyncMirror,
    AsyncParty,
    AsyncQueue,
    AsyncReadWriteLock,
    AsyncSemaphore,
    Counter,
    Election,
    Lock,
    Mirror,
    Party,
    Queue,
    ReadWriteLock,
    Semaphore,
)


@pytest.fixture
def client(cluster):
    with cluster.client() as client:
        yield client


@pytest.fixture
def other(cluster):
    with cluster.client() as client:
        yield client


def in_thread(function):
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    return thread


def test_a_lock_has_one_holder_at_a_time(cluster, client):
    client.set("balance", "0")

    def work():
        with cluster.client() as mine:
            for _ in range(5):
                with Lock(mine, "balance-lock"):
                    mine.set("balance", str(int(mine.get("balance") or 0) + 1))

    threads = [in_thread(work) for _ in range(4)]
    for thread in threads:
        thread.join(30)
    assert client.get("balance") == b"20"
    assert client.range("balance-lock/") == []


def test_waiters_acquire_in_order_with_increasing_tokens(client):
    order = []

    def wait(name):
        with Lock(client, "fair") as lock:
            order.append((name, lock.token))

    with Lock(client, "fair") as first:
        threads = []
        for name in "abc":
            threads.append(in_thread(lambda name=name: wait(name)))
            eventually("the thread is waiting", lambda: len(client.range("fair/")) == len(threads) + 1)
        assert order == []
        token = first.token
    for thread in threads:
        thread.join(10)
    assert [name for name, _ in order] == ["a", "b", "c"]
    assert token < order[0][1] < order[1][1] < order[2][1]


def test_a_timed_out_acquire_leaves_no_key(client):
    late = Lock(client, "busy")
    with Lock(client, "busy"):
        answers = []
        in_thread(lambda: answers.append(late.acquire(timeout=0.3))).join(10)
        assert answers == [False]
        assert len(client.range("busy/")) == 1
    assert late.acquire(timeout=5)
    late.release()
    with pytest.raises(InvalidRequest, match="nothing to release"):
        late.release()


def test_acquiring_twice_in_one_thread_is_an_error(client):
    with Lock(client, "once"), pytest.raises(InvalidRequest, match="would deadlock"):
        Lock(client, "once").acquire()
    with Lock(client, "once"):
        pass


def test_a_holder_whose_lease_is_gone_learns_that_the_lock_is_lost(client, other):
    with Lock(client, "lost", ttl=1.5) as lock:
        assert not lock.lost
        client.set("guarded", "first", fence=lock)
        other.revoke_lease(int(lock.key.rpartition(b"/")[2], 16))
        with Lock(other, "lost") as next_one:
            assert next_one.token > lock.token
            other.set("guarded", "second", fence=next_one)
            with pytest.raises(LockLost):
                client.set("guarded", "late", fence=lock)
            assert client.get("guarded") == b"second"
        eventually("the holder knows", lambda: lock.lost, 3)


def test_a_crashed_holders_lock_passes_to_the_next_waiter(client, other):
    lease = other.grant_lease(1)
    other.set(b"dead/%x" % lease.id, b"", lease=lease)
    began = time.monotonic()
    with Lock(client, "dead"):
        assert 0.5 < time.monotonic() - began < 4


def test_locks_survive_a_leader_crash(cluster):
    with cluster.client(timeout=20) as client, cluster.client(timeout=20) as rival:
        locks = [Lock(client, f"lock-{number}", ttl=2) for number in range(30)]
        assert all(lock.acquire() for lock in locks)
        cluster.kill_node(cluster.wait_for_leader())
        began = time.monotonic()
        while time.monotonic() < began + 3:  # longer than a lease lasts without renewal
            assert not any(lock.lost for lock in locks)
            time.sleep(0.1)
        for number, lock in enumerate(locks):
            client.set(f"guarded-{number}", "v", fence=lock)
        assert not Lock(rival, "lock-7").acquire(timeout=0.1)
        for lock in locks:
            lock.release()


def test_a_semaphore_limits_its_holders(client):
    with Semaphore(client, "pool", 2) as first, Semaphore(client, "pool", 2):
        third = Semaphore(client, "pool", 2)
        assert not third.acquire(timeout=0.2)
        first.release()
        assert third.acquire(timeout=5)
        third.release()
        first.acquire()


def test_readers_share_and_writers_are_exclusive(client):
    lock = ReadWriteLock(client, "catalogue")
    entered = threading.Event()

    def write():
        with lock.writer():
            entered.set()

    def read(answers):
        reader = lock.reader()
        answers.append(reader.acquire(timeout=0.3))

    with lock.reader() as own:
        shared = []
        in_thread(lambda: shared.append(lock.reader().acquire(timeout=5))).join(10)
        assert shared == [True]
        writer = in_thread(write)
        eventually("the writer waits", lambda: len(client.range("catalogue/")) == 3)
        late = []
        in_thread(lambda: read(late)).join(10)
        assert late == [False], "it came after the writer"
        assert not entered.is_set()
        for entry in client.range("catalogue/")[:]:
            if entry.value == b"reader" and entry.key != own.key:
                client.delete(entry.key)
    writer.join(10)
    assert entered.is_set()


def test_an_election_has_one_observable_leader(client, other):
    election, rival = Election(client, "boss"), Election(other, "boss")
    assert election.leader() is None
    seen = []
    leaders = election.observe()
    watcher = in_thread(lambda: [seen.append(next(leaders).value) for _ in range(3)])
    assert election.campaign("n1")
    eventually("the leader was seen", lambda: seen == [b"n1"])
    assert not rival.campaign("n2", timeout=0.2)
    with pytest.raises(TypeError, match="value .* not NoneType"):
        election.proclaim(None)  # a put would keep the old value
    election.proclaim("n1, ready")
    eventually("the new value was seen", lambda: seen == [b"n1", b"n1, ready"])
    ran = []
    successor = in_thread(lambda: rival.run(lambda: ran.append("n2") or time.sleep(0.3), "n2"))
    eventually("the rival is waiting", lambda: len(client.range("boss/")) == 2)
    assert ran == []
    election.resign()
    successor.join(10)
    watcher.join(10)
    assert (ran, seen[2:], election.leader()) == (["n2"], [b"n2"], None)
    with pytest.raises(InvalidRequest, match="boss is not held"):
        election.proclaim("still here")


def test_a_job_is_redelivered_after_a_failure_and_acknowledged_once(client, other):
    queue, worker = Queue(client, "jobs"), Queue(other, "jobs")
    for number in range(3):
        queue.put(str(number))
    with pytest.raises(ZeroDivisionError), worker.take() as job:
        assert job.value == b"0"
        raise ZeroDivisionError
    taken = worker.take()
    with queue.take() as second:
        assert (taken.value, second.value, queue.size()) == (b"0", b"1", 3)
    worker.close()  # ends its lease, as a crash would
    again = queue.take(timeout=5)
    assert again is not None and again.value == b"0" and again.token > taken.token
    assert (again.done(), taken.done()) == (True, False), "only one worker confirms it"
    with queue.take() as last:
        assert last.value == b"2"
    assert (queue.take(timeout=0.1), queue.size()) == (None, 0)
    late = []
    waiting = in_thread(lambda: late.append(queue.take().value))
    queue.put("late")
    waiting.join(10)
    assert late == [b"late"]
    queue.close()


def test_a_garbage_collected_item_is_redelivered(client, other):
    queue = Queue(client, "dropped", ttl=1)
    queue.put("x")
    assert queue.take().value == b"x"
    again = Queue(other, "dropped").take(timeout=8)
    assert again is not None and again.done()


def test_a_party_lists_its_members(client, other):
    party, guest = Party(client, "workers"), Party(other, "workers")
    party.join("a")
    guest.join("b")
    assert [member.value for member in party.members()] == [b"a", b"b"]
    party.leave()
    assert [member.value for member in guest.members()] == [b"b"]
    guest.leave()


def test_a_counter_gives_each_number_once(cluster, client):
    numbers = []

    def count():
        with cluster.client() as mine:
            counter = Counter(mine, "invoices")
            for _ in range(25):
                numbers.append(counter.add())

    threads = [in_thread(count) for _ in range(3)]
    for thread in threads:
        thread.join(30)
    assert sorted(numbers) == list(range(1, 76))
    assert Counter(client, "invoices").value() == 75
    assert Counter(client, "invoices").add(-5) == 70


def test_a_mirror_follows_its_prefix(client):
    client.set("mirrored/a", "1")
    client.set("other", "x")
    with Mirror(client, "mirrored/") as mirror:
        assert dict(mirror) == {b"mirrored/a": b"1"}
        client.set("mirrored/b", "2")
        client.delete("mirrored/a")
        eventually("the mirror has followed", lambda: dict(mirror) == {b"mirrored/b": b"2"})
        assert mirror["mirrored/b"] == b"2" and "mirrored/a" not in mirror
    client.set("mirrored/c", "3")
    assert dict(mirror) == {b"mirrored/b": b"2"}


async def test_all_recipes_work_with_asyncio(cluster, loop_kind):
    async with AsyncClient(cluster.endpoints) as root:
        client = root.namespace(f"{loop_kind}/")  # the runs on both loops may share the cluster
        order = []

        async def work(number):
            async with AsyncLock(client, "async-lock") as lock:
                order.append(lock.token)
                await asyncio.sleep(0.01)

        await asyncio.gather(*(work(number) for number in range(5)))
        assert order == sorted(order) and len(set(order)) == 5
        async with AsyncSemaphore(client, "async-pool", 1):
            assert not await AsyncSemaphore(client, "async-pool", 1).acquire(timeout=0.1)
        lock = AsyncReadWriteLock(client, "async-rw")
        async with lock.writer():
            pass
        async with lock.reader():
            pass

        async def job():
            leader = await election.leader()
            assert leader is not None and leader.value == b"me"
            return 7

        election = AsyncElection(client, "async-boss")
        assert await election.run(job, "me") == 7
        queue = AsyncQueue(client, "async-jobs")
        await queue.put("x")
        async with await queue.take() as item:
            assert item.value == b"x"
        assert await queue.take(timeout=0.1) is None
        await queue.close()
        party = AsyncParty(client, "async-party")
        await party.join("here")
        assert [member.value for member in await party.members()] == [b"here"]
        await party.leave()
        assert await AsyncCounter(client, "async-count").add(3) == 3
        async with AsyncMirror(client, "async-config/") as mirror:
            await client.set("async-config/a", "1")
            while not mirror:
                await asyncio.sleep(0.01)
            assert mirror["async-config/a"] == b"1"


async def test_a_cancelled_wait_gives_up_its_place(cluster):
    async with AsyncClient(cluster.endpoints) as client, AsyncLock(client, "cancelled"):
        waiting = asyncio.create_task(AsyncLock(client, "cancelled").acquire())
        while len(await client.range("cancelled/")) < 2:
            await asyncio.sleep(0.01)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert len(await client.range("cancelled/")) == 1
