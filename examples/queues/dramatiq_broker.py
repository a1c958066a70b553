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
from dramatiq.middleware import Retries
from dramatiq.results import Missing, ResultBackend

import zraft
from zraft.recipes import Queue

log = logging.getLogger(__name__)

SHARE_SECONDS = 60
"""The results of this period share a lease, because leases are limited. So a result can outlive its TTL by as much."""


def persist(write):
    """Repeat a write until it succeeds. If storing a result raised, Dramatiq would still acknowledge its message.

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
        self.local = threading.local()

    def emit_after(self, signal, *args, **kwargs):
        """Collect what middleware enqueues after an actor has ended: a retry, a pipeline's next step, callbacks."""
        if signal != "process_message":
            return super().emit_after(signal, *args, **kwargs)
        self.local.successors = args[0].successors
        try:
            super().emit_after(signal, *args, **kwargs)
        finally:
            del self.local.successors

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
            self.queues[message.queue_name].put(message.encode(), delay=seconds)

        seconds = max(0, delay or 0) / 1000
        self.declare_queue(message.queue_name)
        self.emit_before("enqueue", message, delay)
        if hasattr(self.local, "successors"):  # Dramatiq would ignore an error here, and acknowledge the message
            self.local.successors.append((message, message.encode(), seconds))
        elif self.is_worker:
            persist(put)
        else:
            put()  # a web request should fail in an outage, not hang
        self.emit_after("enqueue", message, delay)
        return message

    def put_successors(self, message):
        """Add all of them or none, so that running the message again does not duplicate any."""

        def put(t):
            for successor, value, seconds in message.successors:
                self.queues[successor.queue_name].put_in(t, value, delay=seconds)
            # Replacing the message works at a full quota too. Anything larger would use up the reserve for claims.
            if len(message.successors) == 1 and len(value) <= len(message.job.value) and not message.failed:
                message.job.done_in(t)

        if message.successors:
            persist(lambda: self.client.transact(put))

    def has_retries_left(self, message):
        default = next((each.max_retries for each in self.middleware if isinstance(each, Retries)), 0)
        limit = (self.get_actor(message.actor_name).options | message.options).get("max_retries", default)
        return limit is None or message.options.get("retries", 0) < limit

    def consume(self, queue_name, prefetch=1, timeout=30000):
        self.is_worker = True
        return ZraftConsumer(self, self.open_queue(queue_name), prefetch, timeout / 1000)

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
        self.job, self.slots, self.successors = job, slots, []
        if job.attempts > 1:  # a job that was given back still has its old payload
            self.options["retries"] = self.options.get("retries", 0) + job.attempts - 1


class ZraftConsumer(dramatiq.Consumer):
    def __init__(self, broker, queue, prefetch, seconds):
        self.broker, self.queue, self.slots, self.seconds = broker, queue, threading.Semaphore(prefetch), seconds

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
        job = message.job
        try:
            self.broker.put_successors(message)
            persist(job.done)
        except zraft.LockLost:
            persist(job.release)  # a claim can survive an outage, although the job counts as lost
        except zraft.InvalidRequest as error:  # such as QuotaExceeded; waiting here could block every thread
            log.warning("the successors of %s are not stored: %s", message, error)
            retry_delay = next((seconds for each, _, seconds in message.successors if each is message), None)
            if retry_delay is not None or self.broker.has_retries_left(message):
                persist(lambda: job.give_back(delay=retry_delay))
            else:
                persist(job.reject)
        message.slots.release()

    def nack(self, message):
        try:
            self.broker.put_successors(message)
        except zraft.InvalidRequest as error:
            log.error("the failure callbacks of %s are lost: %s", message, error)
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
