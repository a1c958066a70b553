"""Retries, delays, dead letters, fencing, outages and contention in queues."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import pytest

import zraft
from tests.patience import impatient
from tests.sampling import sampled
from tests.unit.client.batches import count_commands
from tests.unit.client.fake_node import FakeNode
from tests.unit.eventually import eventually
from zraft.protocol.kinds import RequestKind
from zraft.recipes import AsyncQueue, Counter, Queue
from zraft.recipes.queue import exponential_backoff
from zraft.txn import txn

pytestmark = pytest.mark.slow


@pytest.fixture
def advance(store, other):
    def advance(seconds):
        store.time_ms += round(seconds * 1000)
        other.set("tick", "")  # leases expire when an entry is applied

    return advance


def filled(client, values, **options):
    queue = Queue(client, "jobs", ttl=3600, **options)
    for value in values:
        queue.put(value)
    return queue


def fail(queue):
    with pytest.raises(KeyError), queue.take(0) as item:
        raise KeyError
    return item.value, item.attempts


def drain(queue):
    values = []
    while item := queue.take(0):
        assert item.done()
        values.append(item.value.decode())
    return "".join(values)


def test_a_failing_item_backs_off_and_is_never_dropped(client, advance):
    queue = filled(client, "xab")
    assert [fail(queue), fail(queue)] == [(b"x", 1), (b"x", 2)]
    assert drain(queue) == "ab"
    for attempts, delay in enumerate([1, 2, 4, 8, 16, 32, 60, 60], 3):
        advance(delay - 0.1)
        assert (queue.take(0), queue.size()) == (None, 1)
        advance(0.2)
        assert fail(queue) == (b"x", attempts)
    advance(61)
    assert drain(queue) == "x"
    assert client.range("jobs/") == []
    assert exponential_backoff(10**6) == 60


def test_a_failing_item_moves_behind_the_others_even_without_a_delay(client):
    queue = filled(client, "xab", retry_delay=0)
    fail(queue)
    fail(queue)
    assert drain(queue) == "abx"


def test_an_item_that_crashes_its_workers_does_not_block_the_others(client, advance):
    queue = filled(client, "xab")
    for attempts in (1, 2, 3):
        item = queue.take(0)
        assert (item.value, item.attempts) == (b"x", attempts)
        advance(3601)
    assert drain(queue) == "ab"
    advance(3)
    assert queue.take(0).attempts == 4


@pytest.mark.parametrize("crashes", [False, True])
def test_max_attempts_moves_an_item_to_the_dead_letters(client, advance, crashes, caplog):
    queue = filled(client, "xa", max_attempts=2)
    for _ in range(2):
        item = queue.take(0)
        item.value = "decoded by the application"
        advance(3601) if crashes else item.give_back()
    assert drain(queue) == "a"
    assert (queue.size(), drain(queue.dead_letters)) == (0, "x")
    assert "after 2 attempts" in caplog.text


def test_delays_run_on_the_clock_of_the_cluster(client, advance):
    queue = filled(client, "c")
    assert queue.take(0).give_back(delay=300)
    queue.put("b", delay=timedelta(minutes=1))
    queue.put("a", delay=0.2)
    for seconds, due in [(0, ""), (2, "a"), (57, ""), (2, "b"), (240, "c")]:
        advance(seconds)
        assert drain(queue) == due


@pytest.mark.parametrize("delayed", sampled([1, 100], every=2))
def test_waiting_workers_see_every_way_in_which_an_item_becomes_available(node, client, other, advance, delayed):
    queue, producer = filled(client, ""), filled(other, "g")
    held = producer.take()
    for number in range(delayed):
        producer.put("d", delay=1000 if number else 10)
    assert queue.take(0) is None
    producer.put("n")
    assert drain(queue) == "n", "a poll must not trust an earlier one"
    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(queue.take, 30) for _ in range(3)]
        for count, action in enumerate([held.give_back, lambda: producer.put("p"), lambda: advance(11)], 1):
            action()
            eventually(lambda count=count: sum(worker.done() for worker in workers) == count)
    assert {worker.result().value for worker in workers} == {b"g", b"p", b"d"}


def test_an_item_fences_writes(client, other):
    queue = filled(client, "x", retry_delay=5)
    item = queue.take()
    writes = [
        lambda: client.set("out/set", "", fence=item),
        lambda: client.transact(lambda t: t.set("out/transact", ""), fence=item),
        lambda: Counter(client, "out/count").add(fence=item),
        lambda: Queue(client, "out/queue").put("", fence=item),
    ]
    for write in writes:
        write()
    assert other.delete_prefix("out/") == 4 and not item.lost
    other.delete_prefix("jobs/claims/")
    successor = Queue(other, "jobs").take()
    for write in writes:
        with pytest.raises(zraft.LockLost):
            write()
    eventually(lambda: item.lost)
    assert not item.give_back() and not item.done() and successor.done()
    assert other.range("out/") == other.range("jobs/") == []


def test_a_retry_does_not_bring_back_a_deleted_item(client):
    item = filled(client, "x", retry_delay=5).take()
    client.delete_prefix("jobs/items/")
    item.give_back()
    assert client.range("jobs/") == []


def test_take_survives_an_outage_and_ends_with_its_client(node, other):
    filled(other, "x")
    node.intercept = lambda item: FakeNode.DROP
    with ThreadPoolExecutor() as pool, zraft.Client([node.endpoint]) as client:
        queue = Queue(client, "jobs")
        with impatient(client, 0.3):
            worker = pool.submit(queue.take)
            with pytest.raises(zraft.Unavailable):
                queue.take(timedelta(seconds=1))
        node.intercept = lambda item: None
        assert worker.result(30).value == b"x"
        idle = [pool.submit(queue.take) for _ in range(3)]
    assert all(isinstance(worker.exception(), zraft.Closed) for worker in idle)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: Queue(client, "q", ttl=0), "a lease lasts from 1"),
        (lambda client: Queue(client, "q" * 4090), "queue name has 4090 bytes"),
        (lambda client: Queue(client, "q", max_attempts=0), "max_attempts must be"),
        (lambda client: Queue(client, "q", retry_delay="1s"), "retry_delay must be"),
        (lambda client: Queue(client, "q").put("", delay=-1), "delay must be"),
        (lambda client: Queue(client, "q").put("", delay=float("inf")), "delay must be"),
        (lambda client: Queue(client, "q").put(bytes(1536 * 1024 + 1), delay=1), "the limit is"),
        (lambda client: Queue(client, "q").take(float("nan")), "timeout must be"),
    ],
)
def test_invalid_arguments_never_reach_the_cluster(node, client, call, message):
    with pytest.raises(zraft.InvalidRequest, match=message):
        call(client)
    assert node.items == []


@pytest.mark.parametrize("timeout", [0, None])
async def test_workers_of_one_client_do_not_race_for_the_same_item(node, other, timeout):
    filled(other, map(str, range(60)))
    async with zraft.AsyncClient([node.endpoint], timeout=60) as client:
        # The fake node would answer the watch on each claim in a busy loop.
        node.intercept = lambda item: FakeNode.DROP if item[1] == RequestKind.WATCH else None
        items = await asyncio.gather(*(AsyncQueue(client, "jobs", ttl=3600).take(timeout) for _ in range(60)))
        assert sorted(int(item.value) for item in items) == list(range(60))
        assert count_commands(node.items) < 60 * 6


async def test_the_next_worker_watches_after_the_watching_one_is_canceled(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        queue = AsyncQueue(client, "jobs", max_attempts=1)
        first, second = (asyncio.create_task(queue.take()) for _ in range(2))
        await asyncio.to_thread(node.wait_for, RequestKind.WATCH, 1)
        first.cancel()
        await queue.put("x")
        with pytest.raises(KeyError):
            async with await asyncio.wait_for(second, 8):
                raise KeyError
        assert await queue.dead_letters.size() == 1


def test_the_last_attempt_needs_no_retry_delay(client, caplog):
    queue = filled(client, "x", max_attempts=2, retry_delay=lambda attempts: [0][attempts - 1])
    assert [fail(queue), fail(queue)] == [(b"x", 1), (b"x", 2)]
    assert drain(queue.dead_letters) == "x" and "retry_delay" not in caplog.text


@pytest.mark.parametrize("retry_delay", [lambda attempts: [0][attempts], lambda _: None, lambda _: 2**64])
def test_a_broken_retry_delay_does_not_block_the_queue(client, retry_delay, caplog):
    queue = filled(client, "xab", retry_delay=retry_delay)
    assert [fail(queue), fail(queue)] == [(b"x", 1), (b"x", 2)]
    assert drain(queue) == "ab" and queue.size() == 1
    assert "retry_delay failed" in caplog.text


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("error", [SystemExit, KeyError])
def test_a_forked_child_that_unwinds_leaves_the_item_with_its_parent(client, error):
    queue = filled(client, "x")
    item = queue.take()
    if (child := os.fork()) == 0:
        try:
            with closing(queue), item:
                raise error
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert item.done()


def test_held_is_marked_as_a_fence_so_that_a_restore_voids_it(client):
    item = filled(client, "x").take()
    [fence] = txn([item.held]).fences
    assert (fence.position, fence.is_lost()) == (0, False)
    item._delivery._claim.lease._lease.revoke()
    assert fence.is_lost()
