"""A broker and a result backend for Dramatiq.

A message is a job, and each consumer runs `Queue.work`, because only that keeps a message which kills its worker from
taking others with it. The handler passes the message to Dramatiq, and waits for the verdict.

Dramatiq counts failures in the message, and enqueues each retry as a new job. So a job's attempts count only crashes,
except at a full quota, where a retry does not fit, and the job itself is given back.

Retries, a pipeline's next step and callbacks are a message's *successors*. Dramatiq ignores an error in the middleware
that enqueues them, so they are collected, and stored in one transaction with the acknowledgment.
"""

import itertools
import logging
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from queue import Empty, ShutDown, SimpleQueue
from queue import Queue as Inbox
from typing import Any
from weakref import WeakSet

import dramatiq
from dramatiq.common import join_all
from dramatiq.middleware import Retries
from dramatiq.results import Missing, ResultBackend
from dramatiq.results.result import wrap_exception

import zraft
from zraft.integrations.connection import connect
from zraft.recipes import Item, Queue

__all__ = ["ZraftBroker", "ZraftResults"]

log = logging.getLogger(__name__)

MAX_PRIORITY = 9
CLOSE_MS = 10_000
RESULTS_PER_LEASE = 10_000
UNLIMITED_SECONDS = 10**9
"""Dramatiq has its own time limits. Without a timeout, `work` would log the advice to pass one."""


def _namespace(
    client: zraft.Client | None, endpoints: str | None, credentials: str | None, prefix: str | None
) -> zraft.Client:
    if client is None:
        return connect(endpoints, credentials, prefix, "dramatiq/")
    if not isinstance(client, zraft.Client):
        raise TypeError(f"client must be a zraft.Client, not {type(client).__name__}; pass addresses as `endpoints=`")
    if endpoints is not None or credentials is not None:
        raise TypeError("a client has its own endpoints and credentials; pass either those or the client")
    return client.namespace("dramatiq/" if prefix is None else prefix)


def _through_outage(write: Callable[..., object], *arguments: object) -> None:
    while True:
        try:
            write(*arguments)
            return
        except (zraft.Unavailable, zraft.OutcomeUnknown) as error:
            log.warning("%s; trying again", error)
            time.sleep(1)


class ZraftBroker(dramatiq.Broker):
    """A broker that stores each of Dramatiq's queues as a `Queue`.

    Args:
        client: A client to use instead of `endpoints` and `credentials`.
        endpoints, credentials: As for `Client`.
        prefix: Where all keys are stored. Defaults to `dramatiq/` within `client`, or else within `ZRAFT_PREFIX`.
        middleware: As for any broker.
        ttl: How long a killed worker keeps its messages.
        max_attempts: After how many crashes a message becomes a dead letter.
    """

    def __init__(
        self,
        client: zraft.Client | None = None,
        *,
        endpoints: str | None = None,
        credentials: str | None = None,
        prefix: str | None = None,
        middleware: list[dramatiq.Middleware] | None = None,
        ttl: zraft.Duration = 15.0,
        max_attempts: int | None = 5,
    ) -> None:
        super().__init__(middleware=middleware)
        self.client = _namespace(client, endpoints, credentials, prefix)
        self._open = partial(Queue, self.client, ttl=ttl, max_attempts=max_attempts)
        self._is_worker = False
        self._local = threading.local()
        self._consumers: WeakSet[_Consumer] = WeakSet()

    def _queue(self, name: str) -> Queue:
        """This declares nothing, because a worker consumes every declared queue."""
        return self.queues.get(name) or self._open(name)

    def declare_queue(self, queue_name: str) -> None:
        if queue_name not in self.queues:
            self.emit_before("declare_queue", queue_name)
            self.queues[queue_name] = self._open(queue_name)
            self.emit_after("declare_queue", queue_name)

    def enqueue(self, message: dramatiq.Message, *, delay: int | None = None) -> dramatiq.Message:
        self.emit_before("enqueue", message, delay)
        queue, value = self._queue(message.queue_name), message.encode()
        priority = message.options.get("broker_priority") or 0
        if isinstance(priority, int):  # RabbitMQ, where the option comes from, also caps it
            priority = min(priority, MAX_PRIORITY)
        options: dict[str, Any] = {"value": value, "delay": max(0, delay or 0) / 1000, "priority": priority}
        if processed := getattr(self._local, "processed", None):
            processed.successors.append(partial(queue.put_in, **options))
            if message.message_id == processed.message_id:
                processed.retry_delay = options["delay"]
        elif self._is_worker:
            _through_outage(partial(queue.put, **options))
        else:
            queue.put(**options)  # a web request should fail in an outage, not hang
        self.emit_after("enqueue", message, delay)
        return message

    def emit_after(self, signal: str, *args: Any, **kwargs: Any) -> None:
        if signal == "worker_shutdown":
            self.close()
        if signal != "process_message" or not isinstance(args[0], _Delivery):
            return super().emit_after(signal, *args, **kwargs)
        self._local.processed = args[0]
        args[0].successors.clear()  # a time limit can interrupt the middleware, which then runs again
        try:
            super().emit_after(signal, *args, **kwargs)
        finally:
            self._local.processed = None

    def consume(self, queue_name: str, prefetch: int = 1, timeout: int = 30000) -> dramatiq.Consumer:
        self._is_worker = True
        if prefetch == 2 and not dramatiq.worker.QUEUE_PREFETCH:  # the default for a single thread
            prefetch = 1  # it promises to keep the order, but concurrent claims can overtake each other
        self._consumers.add(consumer := _Consumer(self, self._open(queue_name), prefetch, timeout / 1000))
        return consumer

    def close(self) -> None:
        """Wait until the closed consumers have stored their verdicts. In an outage, their claims expire instead."""
        closed = [each for each in self._consumers if each.is_closed]
        self._consumers.difference_update(closed)
        join_all([each.thread for each in closed], CLOSE_MS)

    def flush(self, queue_name: str) -> None:
        self._queue(queue_name).purge()
        self._queue(queue_name).purge("dead")

    def flush_all(self) -> None:
        for queue_name in self.get_declared_queues():
            self.flush(queue_name)

    def join(self, queue_name: str, *, timeout: int | None = None) -> None:
        started_at = time.monotonic()
        while self._queue(queue_name).size():
            if timeout is not None and time.monotonic() - started_at > timeout / 1000:
                raise dramatiq.QueueJoinTimeout(queue_name)
            time.sleep(0.1)


class _Delivery(dramatiq.MessageProxy):
    """It carries its job and its verdict, because Dramatiq may replace the consumer while it has the message."""

    def __init__(self, job: Item) -> None:
        super().__init__(dramatiq.Message.decode(job.value))
        self.job = job
        self.successors: list[Callable[[zraft.Transaction], object]] = []
        self.retry_delay: float | None = None
        self.is_done: SimpleQueue[bool] = SimpleQueue()
        if job.error and job.attempts == 1:  # a requeued dead letter
            self.options.pop("retries", None)
        elif job.error and job.error.startswith("zraft.errors.QuotaExceeded"):  # given back with its old count
            self.options["retries"] = self.options.get("retries", 0) + job.attempts - 1

    def put_successors(self, transaction: zraft.Transaction) -> None:
        for put_in in self.successors:
            put_in(transaction)
        if not self.failed:
            self.job.done_in(transaction)

    def reject(self) -> None:
        _through_outage(self.job.reject, self._exception or "rejected by middleware")


class _Consumer(dramatiq.Consumer):
    def __init__(self, broker: ZraftBroker, queue: Queue, prefetch: int, wait_seconds: float) -> None:
        self._broker, self._queue, self._wait_seconds = broker, queue, wait_seconds
        self.is_closed = False
        self._inbox: Inbox[_Delivery] = Inbox()
        self._error: Exception = dramatiq.ConnectionClosed("the consumer is closed")
        self.thread = threading.Thread(target=self._work, args=[prefetch], name="zraft-consumer", daemon=True)
        self.thread.start()

    def _work(self, prefetch: int) -> None:
        try:
            self._queue.work(self._hand_over, concurrency=prefetch, grace=UNLIMITED_SECONDS, timeout=UNLIMITED_SECONDS)
        except Exception as error:  # Dramatiq logs it, and starts another consumer
            self._error = error
        self._inbox.shutdown()

    def _hand_over(self, job: Item) -> None:
        """`work` acknowledges the job when this returns, together with the next claim, unless the job has ended."""
        try:
            self._inbox.put(message := _Delivery(job))
        except dramatiq.DecodeError as error:
            return _through_outage(job.reject, error)
        except ShutDown:
            return _through_outage(job.release)
        if not message.is_done.get():
            _through_outage(job.release)
        elif job.lost:  # `work` would assume that the actor has stopped early, but a claim can survive an outage
            _through_outage(job.done)

    def __next__(self) -> _Delivery | None:
        try:
            return self._inbox.get(timeout=self._wait_seconds)
        except Empty:
            return None
        except ShutDown:
            raise self._error from None

    def ack(self, message: _Delivery) -> None:
        try:
            if message.successors:
                self._put_successors(message)
            if message.failed:
                message.reject()
        finally:
            message.is_done.put(not message.successors and not message.failed)

    def nack(self, message: _Delivery) -> None:
        message.fail()
        self.ack(message)

    def _put_successors(self, message: _Delivery) -> None:
        try:
            with suppress(zraft.LockLost):  # the message runs again, so that its successors are stored only once
                _through_outage(self._broker.client.transact, message.put_successors)
        except zraft.InvalidRequest as error:  # waiting for space could block every thread, and only they free any
            log.error("the successors of message %s are not stored: %s", message.message_id, error)
            if message.failed:
                return
            if isinstance(error, zraft.QuotaExceeded) and self._may_retry(message):
                return _through_outage(partial(message.job.give_back, delay=message.retry_delay))
            message.fail()
            message.stuff_exception(error)
            self._broker.emit_after("nack", message)  # which stores the error for the caller

    def _may_retry(self, message: _Delivery) -> bool:
        default = next((each.max_retries for each in self._broker.middleware if isinstance(each, Retries)), 0)
        limit = (self._broker.get_actor(message.actor_name).options | message.options).get("max_retries", default)
        return message.retry_delay is not None or limit is None or message.options.get("retries", 0) < limit

    def requeue(self, messages: Iterable[_Delivery]) -> None:
        self._queue.stop()  # Dramatiq closes the consumer next, and until then it would claim them again
        for message in messages:
            message.is_done.put(False)

    def close(self) -> None:
        """The messages that Dramatiq has stay claimed, because a paused worker still finishes them."""
        self._queue.stop()
        self.is_closed = True
        self._inbox.shutdown()
        with suppress(ShutDown):
            self.requeue(iter(self._inbox.get, None))


class ZraftResults(ResultBackend):
    """A result backend. It takes the connection settings of `ZraftBroker`, and the `options` of any backend."""

    def __init__(
        self,
        client: zraft.Client | None = None,
        *,
        endpoints: str | None = None,
        credentials: str | None = None,
        prefix: str | None = None,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        self.client = _namespace(client, endpoints, credentials, prefix).namespace(".results/")
        self._stored = itertools.count()
        self._shared_lease = lru_cache(lambda seconds, period, batch: self.client.grant_lease(seconds))

    def _get(self, message_key: str) -> object:
        value = self.client.get(message_key)
        return Missing if value is None else self.encoder.decode(value)

    def _store(self, message_key: str, result: object, ttl: int) -> None:
        try:
            _through_outage(self._set, message_key, self.encoder.encode(result), ttl / 1000)
        except Exception as error:  # also of any encoder; without a result, the caller would wait until its timeout
            log.error("a result is lost: %s", error)
            failure = wrap_exception(zraft.ResultLost(f"the result could not be stored: {error}"))
            with suppress(zraft.QuotaExceeded):
                _through_outage(self._set, message_key, self.encoder.encode(failure), ttl / 1000)

    def _set(self, key: str, value: bytes, seconds: float) -> None:
        """The results of one period share a lease, because leases are limited. So they can outlive their TTL by it."""
        period, batch = max(1.0, seconds / 16), next(self._stored) // RESULTS_PER_LEASE
        try:
            self.client.set(key, value, lease=self._shared_lease(seconds + period, time.time() // period, batch))
        except zraft.LeaseNotFound:
            self._shared_lease.cache_clear()
            self.client.set(key, value, ttl=seconds + period)
