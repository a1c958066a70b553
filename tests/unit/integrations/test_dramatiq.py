"""`ZraftBroker` and `ZraftResults`, with Dramatiq's worker in this process."""

import hashlib
import json
import os
import threading
import time
from collections import Counter
from contextlib import contextmanager
from types import SimpleNamespace

import dramatiq
import pytest
from dramatiq.results import ResultFailure, ResultMissing, Results

import zraft
from tests.leaks import no_leaks  # noqa: F401
from tests.patience import PATIENT_SECONDS, impatient
from tests.unit.client.fake_node import FakeNode
from zraft.client.adapters import BlockingAdapter
from zraft.client.waiting import finish
from zraft.integrations import connection
from zraft.integrations import dramatiq as adapter
from zraft.integrations.dramatiq import ZraftBroker, ZraftResults
from zraft.local.cluster import eventually
from zraft.recipes import Item, Queue
from zraft.recipes.queue.admin.requeue import requeue
from zraft.recipes.queue.layout import DELAYED

pytestmark = pytest.mark.slow

PATIENT_MS = 1000 * PATIENT_SECONDS


class Application:
    """A broker with the actor `square`, which records its starts, and can fail or wait for `gate`."""

    def __init__(self, node, client):
        self._machine = node.store.machine
        self.client, self.queue = client, Queue(client, "dramatiq/default")
        self.broker, self.results = ZraftBroker(client, ttl=10 * PATIENT_SECONDS), ZraftResults(client)
        self.broker.add_middleware(Results(backend=self.results, store_results=True))
        self.starts, self.gate = [], threading.Event()
        self.square = self.actor(self._square, actor_name="square")
        self.actor(lambda message, outcome: self._square(-message["args"][0]), actor_name="callback")

    def actor(self, function, **options):
        return dramatiq.actor(function, broker=self.broker, **{"max_retries": 2, "max_backoff": 0, **options})

    def _square(self, number, failures=0, waits=False):
        self.starts.append(number)
        assert not waits or self.gate.wait(PATIENT_SECONDS)
        if self.starts.count(number) <= failures:
            raise ValueError(f"no luck with {number}")
        return number * number

    @contextmanager
    def worker(self, threads=1):
        worker = dramatiq.Worker(self.broker, worker_threads=threads, worker_timeout=10)
        worker.start()
        try:
            yield worker
        finally:
            self.gate.set()
            worker.stop()

    def drain(self, threads=1):
        """Run all messages. A fake node's clock stands still, so this ends their delays."""

        def is_empty():
            for claim in self.client.range("dramatiq/default/claims/"):
                if claim.value == DELAYED:
                    self.client.delete(claim.key)
            return not self.queue.size() or len(self.starts) > 100

        with self.worker(threads):
            wait("the queue is empty", is_empty)

    def crash(self, times):
        """Have workers claim all messages, and lose them."""
        for _ in range(times):
            queue = Queue(self.client, "dramatiq/default", max_attempts=5)
            held = list(iter(lambda queue=queue: queue.take(0), None))
            queue.close()
            assert held

    def fill_quota(self):
        self._machine.set_quota(self._machine.contents.used_bytes)

    def result(self, message):
        return message.get_result(backend=self.results)

    def errors(self):
        dead = self.queue.dead_letters
        jobs = list(iter(lambda: dead.take(0), None))
        dead.close()
        return [job.error for job in jobs]


def wait(what, condition):
    eventually(what, condition, PATIENT_SECONDS)


@pytest.fixture
def node(patient_clients):
    with FakeNode() as node:
        yield node


@pytest.fixture
def client(node):
    with zraft.Client([node.endpoint]) as client:
        yield client


@pytest.fixture
def app(node, client, monkeypatch):
    monkeypatch.setattr("dramatiq.worker.CONSUMER_RESTART_DELAY_SECS", 0.01)
    return Application(node, client)


# ---- settings and stored data


@pytest.mark.parametrize("from_environment", [True, False])
def test_settings(node, client, monkeypatch, from_environment):
    monkeypatch.setenv("ZRAFT_PREFIX", "shop/")
    settings, prefix = {"endpoints": node.endpoint, "credentials": "", "prefix": "mine/"}, "mine/"
    if from_environment:
        monkeypatch.setenv("ZRAFT_ENDPOINTS", node.endpoint)
        settings, prefix = {}, "shop/dramatiq/"
    made = []
    monkeypatch.setattr(connection, "_client", lambda e, c, _: made.append(zraft.Client(e, credentials=c)) or made[-1])
    message = ZraftBroker(**settings).enqueue(dramatiq.Message("default", "square", (), {}, {}))
    ZraftResults(**settings).store_result(message, 1, 60_000)
    for each in made:
        each.close()
    assert Queue(client, prefix + "default").size() == 1 and len(client.range(prefix + ".results/")) == 1


@pytest.mark.parametrize("kind", [ZraftBroker, ZraftResults])
def test_conflicting_settings_are_rejected(client, node, kind):
    with pytest.raises(TypeError, match="endpoints="):
        kind(node.endpoint)
    with pytest.raises(TypeError, match="either"):
        kind(client, endpoints=node.endpoint)


def test_what_the_example_broker_of_0_16_has_stored_is_read(app):
    fields = {"queue_name": "default", "actor_name": "square", "args": [3, 9], "kwargs": {}, "message_id": "m"}
    app.queue.put(json.dumps({**fields, "options": {"retries": 1, "broker_priority": 200}, "message_timestamp": 1}))
    app.client.set("dramatiq/.results/" + hashlib.md5(b"dramatiq-results:default:square:m").hexdigest(), "16")
    assert app.result(dramatiq.Message(**fields, options={})) == 16
    app.drain()
    assert app.starts == [3, 3]


def test_a_forked_child_sends(app):
    app.square.send(1)
    if not (pid := os.fork()):
        try:
            app.square.send(2)
        finally:
            os._exit(0)
    os.waitpid(pid, 0)
    app.drain()
    assert app.starts == [1, 2]


# ---- sending


def test_broker_priority_orders_messages_and_is_capped(app):
    for number, priority in enumerate([None, 5, 200, 9]):
        app.square.send_with_options(args=[number], broker_priority=priority)
    with pytest.raises(zraft.InvalidRequest, match="priority"):
        app.square.send_with_options(args=[7], broker_priority="high")
    jobs = list(iter(lambda: app.queue.take(0), None))
    assert [(json.loads(job.value)["args"][0], job.priority) for job in jobs] == [(2, 9), (3, 9), (1, 5), (0, 0)]


def test_a_single_thread_keeps_the_order(app):
    claimed = []
    record = app.actor(lambda number: claimed.append((number, app.queue.counts().claimed)), actor_name="record")
    for number in range(10):
        record.send(number)
    app.drain()
    assert claimed == [(number, 1) for number in range(10)]


def test_a_worker_does_not_consume_a_queue_that_it_only_sends_to(app):
    with app.worker() as worker:
        app.broker.enqueue(dramatiq.Message("billing", "charge", (), {}, {}))
        assert list(worker.consumers) == ["default"]
    assert Queue(app.client, "dramatiq/billing").counts().waiting == 1


def test_join_waits_for_a_delayed_message_and_flush_removes_it(app):
    app.square.send_with_options(args=[1], delay=3_600_000)
    app.queue.dead_letters.put("dead")
    assert app.queue.counts().delayed == 1
    with pytest.raises(dramatiq.QueueJoinTimeout):
        app.broker.join("default", timeout=0)
    app.broker.flush_all()
    app.broker.join("default", timeout=PATIENT_MS)
    assert app.errors() == []


# ---- failures


def test_retries_and_dead_letters(app):
    app.queue.put("not a message")
    lucky, doomed = app.square.send(2, failures=2), app.square.send(3, failures=3)
    app.drain()
    assert app.result(lucky) == 4 and Counter(app.starts) == {2: 3, 3: 3}
    with pytest.raises(ResultFailure, match="no luck with 3"):
        app.result(doomed)
    undecodable, failed = app.errors()
    assert "decode" in undecodable and failed == "ValueError: no luck with 3"


def test_a_requeued_dead_letter_gets_all_its_retries(app):
    message = app.square.send(3, failures=5)
    app.drain()
    assert finish(requeue(BlockingAdapter(app.client), b"dramatiq/default", None)).moved
    app.drain()
    assert app.result(message) == 9


def test_a_crash_uses_up_no_retry(app):
    message = app.square.send(3, failures=2)
    app.crash(2)
    app.drain()
    assert app.result(message) == 9


def test_callbacks_accompany_pipelines_retries_and_dead_letters(app):
    first = app.square.message_with_options(args=(2,), on_success="callback")
    dramatiq.pipeline([first, app.square.message()], broker=app.broker).run()
    app.square.send_with_options(args=[3, 1000], on_failure="callback")
    app.drain()
    assert sorted(app.starts) == [-3, -3, -3, -2, 2, 3, 3, 3, 4] and len(app.errors()) == 1


def test_a_step_that_has_lost_its_claim_does_not_duplicate_its_successor(app):
    dramatiq.pipeline([app.square.message(2, waits=True), app.square.message()], broker=app.broker).run()
    with app.worker():
        wait("it has started", lambda: app.starts)
        app.client.revoke_lease(app.client.range("dramatiq/default/claims/")[0].lease)
        app.gate.set()
        app.broker.join("default", timeout=PATIENT_MS)
    assert app.starts == [2, 2, 4]


def test_a_message_is_acknowledged_if_its_claim_has_survived_an_outage(app, monkeypatch):
    app.square.send(2, waits=True)
    with app.worker():
        wait("it has started", lambda: app.starts)
        monkeypatch.setattr("zraft.recipes.queue.delivery.Delivery.is_lost", True)
        app.gate.set()
        app.broker.join("default", timeout=PATIENT_MS)
    assert app.starts == [2]


@contextmanager
def outage(app, node):
    with impatient(app.client, 0.05), impatient(app.broker.client, 0.05), pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "intercept", lambda item: FakeNode.DROP)
        yield


def test_a_send_outside_a_worker_fails_in_an_outage(app, node):
    with outage(app, node), pytest.raises((zraft.Unavailable, zraft.OutcomeUnknown)):
        app.square.send(1)


def test_a_result_a_retry_and_a_send_wait_through_an_outage(app, node, caplog):
    messages = [app.square.send(2, waits=True), app.square.send(3, failures=1, waits=True)]
    app.actor(lambda: app.gate.wait() and app.square.send(4).message_id, actor_name="forward").send()
    with app.worker(threads=3):
        wait("all have started", lambda: len(app.starts) == 2 and app.queue.counts().claimed == 3)
        with outage(app, node):
            app.gate.set()
            wait("all wait", lambda: len({r.thread for r in caplog.records if r.name == adapter.__name__}) == 3)
        app.broker.join("default", timeout=PATIENT_MS)
    assert list(map(app.result, messages)) == [4, 9] and 4 in app.starts and app.errors() == []


def test_a_fatal_error_of_a_consumer_reaches_dramatiq(app):
    app.client.set("dramatiq/default/items/other", "not a job")
    consumer = app.broker.consume("default", timeout=PATIENT_MS)
    with pytest.raises(zraft.InvalidRequest, match="not a job"):
        next(consumer)


# ---- pausing and stopping


@contextmanager
def busy_worker(app, monkeypatch):
    """Yield a worker that runs the message 1, and has prefetched 2."""
    monkeypatch.setattr("dramatiq.worker.QUEUE_PREFETCH", 2)
    with app.worker() as worker:
        app.square.send(1, waits=True)
        wait("it has started", lambda: app.starts)
        app.square.send(2)
        wait("it has prefetched", worker.work_queue.qsize)
        yield worker


def test_a_pause_keeps_the_messages_that_dramatiq_has(app, monkeypatch):
    with busy_worker(app, monkeypatch) as worker:
        (consumer,) = worker.consumers.values()
        consumer.pause()
        assert consumer.paused_event.wait(PATIENT_SECONDS) and app.queue.take(0.1) is None
        worker.resume()
        app.gate.set()
        app.square.send(3)
        app.broker.join("default", timeout=PATIENT_MS)
    assert app.starts == [1, 2, 3]


def test_a_stop_acknowledges_running_messages_and_returns_prefetched_ones(app, monkeypatch):
    release = Item.release
    monkeypatch.setattr(Item, "release", lambda job: time.sleep(0.3) or release(job))  # the stop must wait for it
    with busy_worker(app, monkeypatch) as worker:
        app.square.send(3)
        worker.workers[0].stop()
    assert app.starts == [1] and app.queue.counts().claimed == 0
    jobs = list(iter(lambda: app.queue.take(0), None))
    assert [job.attempts for job in jobs] == [1, 1]


# ---- a full quota, where neither a retry nor a result fits until messages are acknowledged


def test_a_backlog_that_fills_its_quota_drains(app, caplog):
    app.square.send(0, failures=1)
    app.square.send(1)
    app.fill_quota()
    app.drain()
    assert sorted(app.starts) == [0, 0, 1] and app.errors() == [] and "a result is lost" in caplog.text


@pytest.fixture
def no_reserve(monkeypatch):
    """A successor gets no room from the reserve, as when half of that is used."""
    monkeypatch.setattr("zraft.statemachine.quota._successor_allowance", lambda *_: 0)


def test_a_callback_that_is_slightly_larger_fits_at_a_full_quota(app):
    app.square.send_with_options(args=[2], on_success="callback")
    app.fill_quota()
    app.drain()
    assert app.starts == [2, -2] and app.errors() == []


@pytest.mark.parametrize("max_retries, runs", [(2, 3), (20, 5)])
def test_max_retries_and_max_attempts_apply_at_a_full_quota(app, no_reserve, max_retries, runs):
    app.square.send_with_options(args=[1, 1000], max_retries=max_retries)
    app.fill_quota()
    app.drain()
    assert app.starts == [1] * runs and len(app.errors()) == 1


def test_pipelines_finish_at_a_full_quota(app):
    for number in (2, 3):
        dramatiq.pipeline([app.square.message(number), app.square.message()], broker=app.broker).run()
    app.fill_quota()
    app.drain()
    assert sorted(app.starts) == [2, 3, 4, 9] and app.errors() == []


def test_an_actor_keeps_its_message_when_its_own_send_exceeds_the_quota(app):
    def send():
        with pytest.raises(zraft.QuotaExceeded):
            app.square.send(1)
        app.starts.append(app.queue.counts().claimed)

    app.actor(send).send()
    app.fill_quota()
    app.drain()
    assert app.starts == [1] and app.errors() == []


def test_a_message_whose_successor_never_fits_becomes_a_dead_letter(app, no_reserve):
    app.square.send_with_options(args=[2], on_success="callback")
    app.fill_quota()
    app.drain()
    assert app.starts == [2, 2, 2] and len(app.errors()) == 1


# ---- results


@pytest.mark.parametrize(
    "function",
    [lambda: "x" * 2_000_000, object, lambda: {}["x" * 2_000_000]],
    ids=["large", "not encodable", "large exception"],
)
def test_a_result_that_cannot_be_stored_gives_its_caller_an_error(app, function):
    message = app.actor(lambda: function(), actor_name="report", throws=KeyError).send()
    app.drain()
    with pytest.raises(ResultFailure, match="could not be stored") as caught:
        app.result(message)
    assert caught.value.orig_exc_type == "ResultLost"


def test_a_retry_that_is_too_large_gives_its_caller_an_error(app):
    message = app.actor(lambda: {}["x" * 2_000_000], actor_name="report").send()
    app.drain()
    with pytest.raises(ResultFailure, match="InvalidRequest"):
        app.result(message)
    assert len(app.errors()) == 1


def test_results_share_leases_of_a_limited_size(app, monkeypatch):
    monkeypatch.setattr(adapter, "RESULTS_PER_LEASE", 4)
    for number in range(12):
        app.results.store_result(app.square.message(number), number, 10**11)
    assert list(Counter(entry.lease for entry in app.results.client.range("")).values()) == [4, 4, 4]


def test_a_later_result_does_not_share_a_lease_that_ends_before_its_ttl(app, monkeypatch):
    for number, now in enumerate((0, 1, 1000)):
        monkeypatch.setattr(adapter, "time", SimpleNamespace(time=lambda now=now: now))
        app.results.store_result(app.square.message(number), number, 1_600_000)
    assert sorted(Counter(entry.lease for entry in app.results.client.range("")).values()) == [1, 2]


def test_a_message_that_is_claimed_while_its_consumer_closes_returns_to_the_queue(app):
    consumer = app.broker.consume("default")
    consumer.close()
    consumer.thread.join(PATIENT_SECONDS)
    app.square.send(2)
    consumer._hand_over(app.queue.take(0))
    assert (app.queue.counts().waiting, app.errors()) == (1, [])


def test_a_result_ends_with_its_lease_and_later_ones_get_another(app):
    first, second = app.square.message(1), app.square.message(2)
    app.results.store_result(first, 1, 10**11)
    app.client.revoke_lease(app.results.client.range("")[0].lease)
    app.results.store_result(second, 4, 10**11)
    assert app.result(second) == 4 and app.results.client.range("")[0].lease
    with pytest.raises(ResultMissing):
        app.result(first)
