"""A Dramatiq broker and result backend. Copy this file next to your tasks.py, and begin that with:

    import dramatiq
    from dramatiq.results import Results
    from dramatiq_broker import ZraftBroker, ZraftResults

    import zraft

    client = zraft.Client()
    broker = ZraftBroker(client)
    broker.add_middleware(Results(backend=ZraftResults(client)))
    dramatiq.set_broker(broker)

Start the workers with `dramatiq tasks`. A message runs at least once. One that has used up Dramatiq's retries becomes a
dead letter of the queue `dramatiq/NAME`, and `zraft-cli queues` shows both.
"""

import logging
import threading
import time
from functools import lru_cache

import dramatiq
from dramatiq.results import Missing, ResultBackend

import zraft
from zraft.recipes import Queue

log = logging.getLogger(__name__)

SHARE_SECONDS = 60
"""The results of this period share a lease, because leases are limited. So a result can outlive its TTL by as much."""


def persist(write):
    """Repeat a write until it succeeds. If a result or a retry raised, Dramatiq would still acknowledge its message.

    A full quota does raise, because only acknowledgments free space.
    """
    while True:
        try:
            return write()
        except (zraft.Unavailable, zraft.OutcomeUnknown, zraft.LeaseNotFound) as error:
            log.warning("%s; trying again", error)
            time.sleep(1)


class ZraftBroker(dramatiq.Broker):
    """`options` are passed to each `Queue`. Its `ttl` is how long a killed worker keeps its messages."""

    def __init__(self, client, *, middleware=None, **options):
        super().__init__(middleware=middleware)
        self.client, self.options = client, options
        self.is_worker = False
        self.running = threading.local()

    def emit_before(self, signal, *args, **kwargs):
        if signal == "process_message":
            self.running.job = args[0].job
        super().emit_before(signal, *args, **kwargs)

    def open_queue(self, queue_name):
        return Queue(self.client, f"dramatiq/{queue_name}", **self.options)

    def declare_queue(self, queue_name):
        if queue_name not in self.queues:
            self.emit_before("declare_queue", queue_name)
            self.queues[queue_name] = self.open_queue(queue_name)
            self.emit_after("declare_queue", queue_name)

    def get_declared_queues(self):
        return set(self.queues)

    def enqueue(self, message, *, delay=None):
        def put():
            self.queues[message.queue_name].put(message.encode(), delay=max(0, delay or 0) / 1000)

        self.declare_queue(message.queue_name)
        self.emit_before("enqueue", message, delay)
        try:
            if self.is_worker:
                persist(put)
            else:
                put()  # a web request should fail in an outage, not hang
        except zraft.QuotaExceeded:
            if job := getattr(self.running, "job", None):
                persist(job.give_back)  # it runs again, so that its retry or the rest of its pipeline is not lost
            raise
        self.emit_after("enqueue", message, delay)
        return message

    def consume(self, queue_name, prefetch=1, timeout=30000):
        self.is_worker = True
        return ZraftConsumer(self.open_queue(queue_name), prefetch, timeout / 1000)

    def flush(self, queue_name):
        self.queues[queue_name].purge()
        self.queues[queue_name].purge("dead")

    def flush_all(self):
        for queue_name in self.get_declared_queues():
            self.flush(queue_name)

    def join(self, queue_name, *, timeout=None):
        started = time.monotonic()
        while self.queues[queue_name].size():
            if timeout is not None and time.monotonic() - started > timeout / 1000:
                raise dramatiq.QueueJoinTimeout(queue_name)
            time.sleep(0.1)


class Delivery(dramatiq.MessageProxy):
    """It carries its own job and slot, because Dramatiq may replace the consumer before it acknowledges a message."""

    def __init__(self, job, slots):
        super().__init__(dramatiq.Message.decode(job.value))
        self.job, self.slots = job, slots


class ZraftConsumer(dramatiq.Consumer):
    def __init__(self, queue, prefetch, seconds):
        self.queue, self.slots, self.seconds = queue, threading.Semaphore(prefetch), seconds

    def __next__(self):
        if not self.slots.acquire(timeout=self.seconds):
            return None
        try:
            if job := self.queue.take(timeout=self.seconds):
                return Delivery(job, self.slots)
        except dramatiq.DecodeError as error:
            persist(lambda reason=str(error): job.reject(reason))
        except (zraft.Unavailable, zraft.OutcomeUnknown, zraft.QuotaExceeded) as error:
            log.warning("%s; trying again", error)  # if it raised, Dramatiq would close the queue under running jobs
            time.sleep(self.seconds)
        self.slots.release()
        return None

    def ack(self, message):
        persist(message.job.done)
        message.slots.release()

    def nack(self, message):
        error = message._exception  # Dramatiq has no public name for it
        persist(lambda: message.job.reject(error and f"{type(error).__name__}: {error}"))
        message.slots.release()

    def requeue(self, messages):
        try:
            for message in messages:
                message.job.release()
        except (zraft.Unavailable, zraft.OutcomeUnknown) as error:  # the worker is stopping, and its claims will expire
            raise dramatiq.BrokerConnectionError(error) from error

    def close(self):
        self.queue.close()


class ZraftResults(ResultBackend):
    def __init__(self, client, **options):
        super().__init__(**options)
        self.client = client.namespace("dramatiq/.results/")
        self.shared_lease = lru_cache(lambda ttl, period: client.grant_lease(ttl / 1000 + SHARE_SECONDS))

    def _get(self, message_key):
        value = self.client.get(message_key)
        return Missing if value is None else self.encoder.decode(value)

    def _store(self, message_key, result, ttl):
        def store():
            lease = self.shared_lease(ttl, time.monotonic() // SHARE_SECONDS)
            self.client.set(message_key, self.encoder.encode(result), lease=lease)

        try:
            persist(store)
        except zraft.QuotaExceeded as error:
            log.error("a result is lost: %s", error)
