"""Recipes under lost responses, expired leases, cancellation and forks.

Safety rule: one-worker-an-item.
"""

import asyncio
import threading
import time

import pytest

import zraft
from tests.patience import PATIENT_SECONDS, impatient
from tests.unit.client.fake_node import FakeNode
from tests.unit.client.forking import in_forked_child
from tests.unit.eventually import eventually
from tests.wording import facts
from zraft.protocol.codec import Op, ResultCode, decode_command, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.recipes import AsyncLock, AsyncMirror, AsyncQueue, Election, Lock, Mirror, Party, Queue, Semaphore, mirror

pytestmark = pytest.mark.slow


def is_transaction(item):
    return item[1] == RequestKind.COMMAND and decode_command(item[2])[3] == Op.TRANSACTION


def dropping_responses(node):
    """Return an `intercept` that applies transactions but drops their responses."""

    def intercept(item):
        if not is_transaction(item):
            return None
        node.store.write(item[2])
        return FakeNode.DROP

    return intercept


async def cancel_once_applied(node, call):
    revision = node.store.machine.revision
    task = asyncio.ensure_future(call)
    await asyncio.to_thread(eventually, lambda: node.store.machine.revision > revision)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def test_a_counter_names_the_key_that_holds_no_number(other):
    other.set("invoices", "many")
    counter = zraft.recipes.Counter(other, "invoices")
    for call in (counter.add, counter.value):
        with pytest.raises(zraft.InvalidRequest, match=facts("'invoices' ... b'many' ... integer")):
            call()


# ---- locks, elections, parties -----------------------------------------------------------------------------------


@pytest.mark.usefixtures("stall_free_clock")
def test_acquire_times_out_during_an_outage():
    """The `node` fixture would extend the limits that this test measures."""
    with FakeNode() as node, zraft.Client([node.endpoint]) as client:
        node.intercept = lambda item: FakeNode.DROP
        started = time.monotonic()
        with pytest.raises(zraft.ZraftError):
            Lock(client, "a").acquire(timeout=0.1)
        assert time.monotonic() - started < 3.0


@pytest.mark.parametrize(
    ("make", "error"),
    [
        (lambda client: Lock(client, "\ud800"), "not encodable as UTF-8"),
        (lambda client: Semaphore(client, "a", 0), facts("a: ... limit ... at least 1 ... 0")),
    ],
)
def test_invalid_names_and_limits_are_rejected(client, make, error):
    with pytest.raises(zraft.InvalidRequest, match=error):
        make(client)


@pytest.mark.usefixtures("stall_free_clock")
def test_acquire_retries_if_its_lease_is_lost_meanwhile(node, other):
    """A lost lease is no longer renewed, so the lock would soon pass to another client."""
    slow = [True]

    def intercept(item):
        if is_transaction(item) and slow:
            slow.clear()
            time.sleep(1.1)

    node.intercept = intercept
    lock = Lock(other, "a", ttl=1.0)
    assert lock.acquire()
    assert not slow and not lock.lost
    assert len(other.range("a/")) == 1


@pytest.mark.usefixtures("stall_free_clock")
def test_a_lock_that_was_lost_can_be_taken_again(client, other):
    election = Election(client, "a", ttl=1.0)
    assert election.campaign("first")
    other.revoke_lease(other.leases()[0])
    eventually(lambda: election.lost)
    assert election.campaign("second") and not election.lost
    with pytest.raises(zraft.InvalidRequest, match=facts("already held ... this thread")):
        election.campaign("third")


def test_unrelated_keys_under_a_name_are_not_contenders(other):
    other.set("a/state", "1")
    Queue(other, "a").put("job")
    with Lock(other, "a/b"), Lock(other, "a") as lock:
        assert lock.token
        assert [member.key for member in Party(other, "a").members()] == [lock.key]
        leader = Election(other, "a").leader()
        assert leader is not None and leader.key == lock.key


def test_a_forked_process_leaves_the_lock_to_its_parent(other):
    lock = Lock(other, "a")
    with other.lease(60) as lease, lock:

        def in_child():
            assert lease.lost and lock.lost
            other.set("guarded", "by the child", fence=lock)
            with pytest.raises(zraft.InvalidRequest, match="forked"):
                lease.revoke()
            assert not lock.acquire(timeout=0.1), "the parent has it"
            assert Lock(other, "b").acquire(timeout=PATIENT_SECONDS)

        in_forked_child(in_child)

        def leave_block():
            lease.__exit__(None, None, None)
            lock.release()

        in_forked_child(leave_block)
        assert not lock.lost and not lease.lost
        assert other.show_lease(lease).id == lease.id
        other.set("guarded", "by the parent", fence=lock)


def test_a_canceled_acquire_with_an_unknown_outcome_leaves_no_key(node, other):
    async def run():
        async with zraft.AsyncClient([node.endpoint]) as client:
            lock = AsyncLock(client, "a")
            await cancel_once_applied(node, lock.acquire())
            node.intercept = lambda item: None
            assert other.range("a/") == []
            assert await lock.acquire(timeout=PATIENT_SECONDS)
            await lock.release()

    node.intercept = dropping_responses(node)
    asyncio.run(run())


@pytest.mark.thorough
def test_observing_an_election_survives_an_outage(node, client, other):
    leaders = Election(client, "a").observe()
    node.intercept = lambda item: FakeNode.DROP if b"a/" in item[2] else None
    timer = threading.Timer(0.8, lambda: setattr(node, "intercept", lambda item: None))
    timer.start()
    with other.lease(10) as lease, impatient(client, 0.4):
        threading.Timer(1.0, lambda: other.set(f"a/{lease.id:x}", "leader", lease=lease)).start()
        assert next(leaders).value == b"leader"


# ---- queues ------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("stall_free_clock")
def test_a_claim_with_an_unknown_outcome_is_released(node, client, other):
    queue, colleague = Queue(client, "jobs"), Queue(other, "jobs")
    queue.put("1")
    queue.put("2")
    first = queue.take()
    node.intercept = dropping_responses(node)
    with pytest.raises(zraft.OutcomeUnknown), impatient(client, 1.0):
        queue.take(timeout=0)
    node.intercept = lambda item: None
    second = colleague.take(timeout=PATIENT_SECONDS)
    assert second is not None and second.value == b"2"
    assert first.done(), "earlier claims are unaffected"


async def test_a_canceled_take_releases_its_claim(node, other):
    async with zraft.AsyncClient([node.endpoint]) as client:
        queue = AsyncQueue(client, "jobs")
        await queue.put("1")
        node.intercept = dropping_responses(node)
        await cancel_once_applied(node, queue.take())
        node.intercept = lambda item: None
        taken = Queue(other, "jobs").take(timeout=PATIENT_SECONDS)
        assert taken is not None and taken.value == b"1"


@pytest.mark.usefixtures("stall_free_clock")
def test_an_item_is_redelivered_if_its_acknowledgment_fails(node, client, other):
    queue = Queue(client, "jobs")
    queue.put("1")
    item = queue.take()
    with pytest.raises(zraft.ZraftError), impatient(client, 0.4), item:
        node.intercept = lambda item: FakeNode.DROP if is_transaction(item) else None
    node.intercept = lambda item: None
    taken = Queue(other, "jobs").take(timeout=PATIENT_SECONDS)
    assert taken is not None and taken.value == b"1"


async def test_an_async_take_waits_for_an_item(node, other):
    async with zraft.AsyncClient([node.endpoint]) as client:
        queue = AsyncQueue(client, "jobs")
        waiting = asyncio.create_task(queue.take())
        await asyncio.sleep(0.1)
        await queue.put("late")
        async with await waiting as item:
            assert item.value == b"late"
        assert await queue.size() == 0


def test_a_worker_replaces_its_revoked_lease(client, other):
    queue = Queue(client, "jobs")
    for number in "12":
        queue.put(number)
    with queue.take():
        pass
    for lease in other.leases():
        other.revoke_lease(lease.id)
    with queue.take() as job:
        assert job.value == b"2"
    assert queue.size() == 0


def test_consecutive_items_reuse_one_lease(client):
    queue = Queue(client, "jobs")
    for number in range(5):
        queue.put(str(number))
        with queue.take() as job:
            assert job.value == b"%d" % number
    assert len(client.leases()) == 1
    queue.close()
    assert client.leases() == []


def test_a_forked_worker_has_leases_of_its_own(client, other):
    queue = Queue(client, "jobs")
    for number in "123":
        queue.put(number)
    with queue.take():
        pass
    mine = queue.take()

    def in_child():
        job = queue.take()
        assert job.value == b"3"
        queue.close()

    before = {lease.id for lease in other.leases()}
    in_forked_child(in_child)
    assert {lease.id for lease in other.leases()} == before
    assert mine.done()


# ---- mirrors -----------------------------------------------------------------------------------------------------


def compacted_then_unavailable(answers):
    """Return an `intercept` that fails watches as compacted until the mirror reloads, and drops all reads."""

    def intercept(item):
        if item[1] == RequestKind.WATCH and "none" not in answers:
            answers.append("forgotten")
            return ResponseStatus.OK, encode_result(ResultCode.FORGOTTEN, 50)
        if item[1] == RequestKind.READ:
            answers.append("none")
            return FakeNode.DROP
        return None

    return intercept


def test_a_mirror_recovers_from_an_outage(node, client, other, monkeypatch):
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.01)
    other.set("c/a", "1")
    with Mirror(client, "c/") as config:
        answers = []
        with impatient(client, 0.4):
            node.intercept = compacted_then_unavailable(answers)
            eventually(lambda: "none" in answers)
            time.sleep(0.5)  # until the client gives up
        assert dict(config) == {b"c/a": b"1"}
        node.intercept = lambda item: None
        other.delete("c/a")
        other.set("c/b", "2")
        eventually(lambda: dict(config) == {b"c/b": b"2"})


async def test_an_async_mirror_recovers_from_an_outage(node, other, monkeypatch):
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.01)
    async with zraft.AsyncClient([node.endpoint]) as client, AsyncMirror(client, "c/") as config:
        answers = []
        with impatient(client, 0.2):
            node.intercept = compacted_then_unavailable(answers)
            while "none" not in answers:
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.3)
        node.intercept = lambda item: None
        other.set("c/b", "2")
        while not config:
            await asyncio.sleep(0.01)
        assert config["c/b"] == b"2"


def test_a_key_can_be_deleted_during_iteration_over_a_mirror(client):
    client.set_many({"c/b": "2", "c/a": "1"})
    with Mirror(client, "c/") as config:
        items, values = iter(config.items()), iter(config.values())
        assert (next(items), next(values)) == ((b"c/a", b"1"), b"1")
        client.delete("c/b")
        eventually(lambda: len(config) == 1)
        assert (list(items), list(values)) == ([(b"c/b", b"2")], [b"2"])


def test_a_mirror_keeps_updating_in_a_forked_process(client):
    with Mirror(client, "c/") as config:

        def in_child():
            client.set("c/a", "1")
            eventually(lambda: dict(config) == {b"c/a": b"1"})
            config.close()

        in_forked_child(in_child)
        eventually(lambda: dict(config) == {b"c/a": b"1"})
