"""Celery's transport and result backend, without a worker."""

import threading
import time
from datetime import UTC, datetime, timedelta, timezone
from queue import Empty
from unittest.mock import Mock

import pytest
from celery import Celery, chord, signals
from celery.app.task import Context
from celery.exceptions import TimeoutError as CeleryTimeoutError
from celery.utils.nodenames import worker_direct
from kombu import Connection, Exchange, pools
from kombu import Queue as KombuQueue
from kombu.exceptions import EncodeError

import zraft
import zraft.integrations.celery
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode
from zraft.integrations import connection
from zraft.integrations.celery import cluster, jobs, results
from zraft.local.cluster import eventually
from zraft.protocol.kinds import RequestKind
from zraft.recipes import Queue

pytestmark = pytest.mark.slow


@pytest.fixture
def node(monkeypatch):
    with FakeNode() as node, zraft.Client(node.endpoint) as client:
        monkeypatch.setattr(connection, "_client", lambda *_: client)
        node.root, node.client = client, client.namespace("celery/")
        yield node
        pools.reset()  # they belong to the process


@pytest.fixture
def broker(node):
    with Connection("zraft://", transport_options={"max_attempts": 2}) as broker:
        yield broker


@pytest.fixture
def app(node):
    with Celery(broker="zraft://", backend="zraft://", set_as_current=False) as app:
        yield app


def receive(queue):
    return queue.get(timeout=PATIENT_SECONDS)


def keys(node, prefix=""):
    return [entry.key.decode() for entry in node.client.range(prefix)]


def test_urgent_messages_come_first_and_an_acknowledgment_removes_them(node, broker):
    with broker.SimpleQueue("q") as queue:
        queue.consumer.qos(prefetch_count=1)
        for priority in (0, 9, 4):
            queue.put(priority, priority=priority)
        for expected in (9, 4, 0):
            assert (message := receive(queue)).payload == expected
            message.ack()
    eventually("the queue is empty", lambda: not keys(node, "queues/"))


def test_a_consumer_holds_no_more_than_its_prefetch_count_and_releases_them(node, broker):
    stored = Queue(node.client, "queues/q")
    with broker.channel() as channel:
        queue = broker.SimpleQueue("q", channel=channel)
        queue.consumer.qos(prefetch_count=2)
        for number in range(3):
            queue.put(number)
        receive(queue), receive(queue)
        with pytest.raises(Empty):
            queue.get(timeout=0.05)
    assert [stored.take(timeout=0).attempts for _ in range(3)] == [1, 1, 1]


@pytest.mark.parametrize(("requeue", "deliveries"), [(False, 1), (True, 2)])
def test_a_rejected_message_becomes_a_dead_letter(node, broker, requeue, deliveries):
    with broker.SimpleQueue("q") as queue:
        queue.consumer.qos(prefetch_count=1)
        queue.put("bad")
        for number in range(deliveries):
            assert (message := receive(queue)).delivery_info["redelivered"] == bool(number)
            message.reject(requeue=requeue)
        eventually("it is dead", lambda: Queue(node.client, "queues/q").counts().dead == 1)


def test_a_producer_follows_the_bindings_of_other_connections(broker):
    exchange = Exchange("logs", "topic")
    queues = [KombuQueue(name, exchange, key)(broker) for name, key in [("errors", "*.error"), ("all", "#")]]
    for queue in queues:
        queue.declare()
    with broker.clone() as other:
        for key in ("web.error", "web.info"):
            other.Producer().publish(key, exchange="logs", routing_key=key)
    assert [queue.queue_declare().message_count for queue in queues] == [1, 2]
    assert queues[0].get(no_ack=True).payload == "web.error"


def test_a_temporary_queue_gets_every_broadcast_and_leaves_no_keys(node, broker):
    temporary = KombuQueue("mine", Exchange("news", "fanout"), auto_delete=True)
    with broker.clone() as first, broker.clone() as second:
        queues = [each.SimpleQueue(temporary) for each in (first, second)]
        for number in range(3):
            broker.Producer().publish(number, exchange="news")
        assert [[receive(queue).payload for _ in range(3)] for queue in queues] == [[0, 1, 2]] * 2
    revision = node.client.revision()
    broker.Producer().publish("unheard", exchange="news")
    assert (keys(node), node.root.leases(), node.client.revision()) == ([], [], revision)


def test_a_task_queue_with_auto_delete_has_jobs(node, broker):
    with broker.SimpleQueue(worker_direct("worker")) as queue:
        broker.Producer().publish("direct", routing_key="worker.dq2")
        assert receive(queue).payload == "direct"


def test_a_subscription_binds_again_after_its_lease_is_lost(node):
    with Connection("zraft://", transport_options={"ttl": 1}) as broker:
        queue = broker.SimpleQueue(KombuQueue("mine", Exchange("news", "fanout"), auto_delete=True))
        node.client.revoke_lease(node.client.range("bindings/")[0].lease)
        eventually("it is bound again", lambda: keys(node))
        queue.put("hello")
        assert receive(queue).payload == "hello"


def test_a_countdown_waits_in_the_cluster(node, app):
    job = app.send_task("later", countdown=3600)
    [entry] = node.client.range("queues/celery/items/")
    assert job.id.encode() in entry.value and b'"eta": null' in entry.value
    assert Queue(node.client, "queues/celery").counts().delayed == 1
    app.send_task("overdue", eta=datetime.now(UTC) - timedelta(hours=1))
    assert Queue(node.client, "queues/celery").counts().waiting == 1


@pytest.mark.parametrize("hours", [-5, 0, 9])
def test_an_eta_counts_in_its_own_time_zone(hours):
    eta = datetime.now(timezone(timedelta(hours=hours))) + timedelta(days=1)
    assert jobs.take_delay({"headers": {"task": "later", "eta": eta.isoformat()}}) == pytest.approx(86400, abs=600)


def test_two_deliveries_of_one_job_have_different_tags(node, app):
    app.send_task("twice")
    queue, tags = Queue(node.client, "queues/celery"), set()
    for _ in range(2):
        tags.add(jobs.unpack(queue, job := queue.take(timeout=0), max_attempts=5)["properties"]["delivery_tag"])
        job.release()
    assert len(tags) == 2


@pytest.mark.parametrize("end", ["done", "reject"])
def test_a_last_attempt_is_reported_only_if_it_fails(node, app, monkeypatch, end):
    monkeypatch.setattr(jobs, "REPORT_SECONDS", 0)
    app.send_task("risky")
    queue = Queue(node.client, "queues/celery")
    assert jobs.unpack(queue, job := queue.take(timeout=0), max_attempts=1)["headers"]["task"] == "risky"
    assert jobs.unpack(queue, queue.take(timeout=0), max_attempts=1) is None
    getattr(job, end)()
    report = jobs.unpack(queue, queue.take(timeout=0), max_attempts=1)
    assert (report and report["headers"]["task"]) == (jobs.REPORT_TASK if end == "reject" else None)


@pytest.mark.parametrize(
    ("url", "settings", "options", "expected"),
    [
        ("zraft://", {}, {}, True),
        ("zraft://", {"task_acks_late": False}, {}, False),
        ("zraft://", {}, {"acks_late": False}, False),
        ("memory://", {}, {}, False),
    ],
)
def test_acknowledgments_are_late_unless_the_application_has_chosen(url, settings, options, expected):
    with Celery(broker=url, set_as_current=False, **settings) as app:

        @app.task(shared=False, **options)
        def task():
            pass

        signals.worker_init.send(Context(app=app))
        assert bool(task.acks_late) == expected


@pytest.mark.parametrize("url", ["zraft://a:1,b:2", "zraft://a:1/prefix", "zraft://user@a:1"])
def test_a_url_with_more_than_an_endpoint_is_refused(url):
    with pytest.raises(zraft.ConfigError, match="transport options"):
        Connection(url).connect()


def test_waiting_for_results_reads_nothing_until_they_arrive(node, app):
    group = app.GroupResult("group", [app.AsyncResult("a"), app.AsyncResult("b")])
    backend, reads = app.backend, []
    backend.mark_as_done("b", 2)

    def on_interval():
        reads.append(sum(kind == RequestKind.READ for _, kind, _ in list(node.items)))
        if len(reads) == 5:
            threading.Thread(target=backend.mark_as_done, args=["a", 1]).start()

    assert group.get(timeout=PATIENT_SECONDS, interval=0.01, on_interval=on_interval) == [1, 2]
    assert reads[0] == reads[4] > 0


def fail_once(monkeypatch, method, error):
    original, errors = getattr(zraft.Client, method), [error]

    def call(*args, **kwargs):
        if errors:
            raise errors.pop()
        return original(*args, **kwargs)

    monkeypatch.setattr(zraft.Client, method, call)
    for module in (cluster, results):
        monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)


def test_a_wait_outlasts_an_outage(app, monkeypatch):
    app.backend.mark_as_done("a", 1)
    fail_once(monkeypatch, "get_many", zraft.Unavailable("no leader"))
    assert app.AsyncResult("a").get(timeout=PATIENT_SECONDS) == 1


def test_only_a_task_waits_to_store_a_result(app, monkeypatch):
    @app.task(shared=False)
    def store():
        app.backend.mark_as_done("a", 1)

    fail_once(monkeypatch, "txn", zraft.OutcomeUnknown("no response"))
    with pytest.raises(zraft.OutcomeUnknown):
        store()
    fail_once(monkeypatch, "txn", zraft.OutcomeUnknown("no response"))
    store.apply(throw=True)
    assert app.AsyncResult("a").result == 1


def test_a_wait_reports_progress_and_times_out(app):
    app.backend.store_result("a", {"done": 1}, "PROGRESS")
    seen = []
    with pytest.raises(CeleryTimeoutError):
        app.AsyncResult("a").get(timeout=0.05, on_message=seen.append)
    assert [meta["result"] for meta in seen] == [{"done": 1}]


def test_the_results_of_all_processes_share_a_lease_until_it_is_refused(node, app, monkeypatch):
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now)
    for number in range(5):
        type(app.backend)(app=app).mark_as_done(f"task{number}", number)
    app.backend.mark_as_done("first", 1)
    [lease] = node.root.leases()
    assert 86400 <= lease.ttl < 86500 and {entry.lease for entry in node.client.range("results/")} == {lease.id}
    node.client.revoke_lease(lease)
    app.backend.mark_as_done("second", 2)
    assert node.client.get_entry("results/second").lease not in (0, lease.id)


def test_results_without_an_expiry_take_no_lease(node, app):
    app.conf.result_expires = None
    app.backend.mark_as_done("a", 1)
    assert (keys(node), node.root.leases()) == (["results/a"], [])


def test_a_result_that_is_too_large_raises_the_error_that_celery_stores(app):
    with pytest.raises(EncodeError, match="cannot store the result"):
        app.backend.mark_as_done("a", "x" * 2_000_000)


def test_a_wait_ends_with_the_callback_that_checks_the_parents(app):
    app.backend.mark_as_done("a", 1)
    calls = []
    assert app.AsyncResult("a").get(on_interval=lambda: calls.append(1)) == 1
    assert calls == [1]


def test_a_chord_counts_a_task_that_runs_twice_once(node, app):
    header = chord([app.signature("part"), app.signature("part")], app.signature("body"), app=app).apply_async().parent
    queue = Queue(node.client, "queues/celery")
    assert queue.purge() == 2
    for index, bodies in [(0, 0), (0, 0), (1, 1), (1, 1), (0, 1)]:
        request = Context(id=header[index].id, group=header.id, chord=app.signature("body"))
        app.backend.mark_as_done(request.id, index, request)
        assert queue.size() == bodies


def test_a_chord_whose_body_does_not_fit_goes_on_when_its_last_task_runs_again(node, app, monkeypatch):
    header = chord([app.signature("part")], app.signature("body"), app=app).apply_async().parent
    queue = Queue(node.client, "queues/celery")
    assert queue.purge() == 1
    request = Context(id=header[0].id, group=header.id, chord=app.signature("body"))

    monkeypatch.setattr(cluster, "can_be_requeued", lambda: True)
    with monkeypatch.context() as patch, pytest.raises(cluster.NoRoom) as raised:
        patch.setattr(Queue, "put", Mock(side_effect=zraft.QuotaExceeded("full")))
        app.backend.mark_as_done(request.id, 1, request)
    app.backend.mark_as_failure(request.id, raised.value, request=request)  # as Celery then does
    assert queue.size() == 0
    app.backend.mark_as_done(request.id, 1, request)
    assert queue.size() == 1
