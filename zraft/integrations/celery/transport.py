"""The kombu transport. Background threads receive the messages, and post them to the thread that drains events."""

import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from queue import SimpleQueue
from typing import Any

from kombu.transport import virtual
from kombu.utils.json import dumps, loads
from kombu.utils.uuid import uuid

from zraft.integrations.celery import jobs
from zraft.integrations.celery.bindings import Binding, Subscription, notify, read_bindings
from zraft.integrations.celery.cluster import OUTAGE, open_namespace, patiently
from zraft.recipes import Item, Queue, QueueGroup

QUEUES = "queues/"
UNLIMITED_PREFETCH = 100  # each unacknowledged message takes a thread
CLOSE_SECONDS = 10.0

type Verdict = Callable[[Item], object]


class Channel(virtual.Channel):
    from_transport_options = (*virtual.Channel.from_transport_options, "ttl", "max_attempts")
    ttl = 15.0
    max_attempts = 5

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._client, self._post = connection.namespace, connection.post
        self._queues: dict[str, Queue] = {}
        self._flags: dict[str, dict[str, object]] = {}  # by queue
        self._subscriptions: dict[tuple[str, str, str], Subscription] = {}
        self._callbacks: dict[str, tuple[Callable[[Any], object], bool]] = {}  # by queue, with `no_ack`
        self._unacked: dict[str, Callable[[Verdict], object]] = {}  # by delivery tag
        self._group: QueueGroup | None = None
        self._works: dict[QueueGroup, threading.Thread] = {}  # also stopped ones that still wait for verdicts

    def _queue(self, name: str) -> Queue:
        if name not in self._queues:
            self._queues[name] = Queue(self._client, QUEUES + name, ttl=self.ttl, max_attempts=self.max_attempts)
        return self._queues[name]

    # ---- queues and bindings

    def _new_queue(self, queue: str, **flags: object) -> None:
        self._flags[queue] = flags

    def _is_temporary(self, queue: str, kind: str) -> bool:
        """`auto_delete` is not enough, because task queues can have it, as those of `worker_direct` do."""
        flags = self._flags.get(queue, {})
        is_broadcast = kind == "fanout" or (kind == "topic" and not flags.get("durable"))
        return bool(flags.get("exclusive") or (flags.get("auto_delete") and is_broadcast))

    def _size(self, queue: str) -> int:
        return patiently(self._queue(queue).counts).waiting

    def _purge(self, queue: str) -> int:
        return self._queue(queue).purge()

    def queue_bind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        kind = self.typeof(exchange).type
        self.state.binding_declare(queue, exchange, routing_key, None)
        if not self._is_temporary(queue, kind):
            patiently(self._client.cas, Binding(exchange, queue, routing_key, kind).key, None, "")
        elif (queue, exchange, routing_key) not in self._subscriptions:
            binding, receive = Binding(exchange, queue, routing_key, kind, uuid()), partial(self._on_broadcast, queue)
            self._subscriptions[queue, exchange, routing_key] = Subscription(self._client, binding, self.ttl, receive)

    def queue_unbind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        self.state.binding_delete(queue, exchange, routing_key)
        if subscription := self._subscriptions.pop((queue, exchange, routing_key), None):
            subscription.close()
        else:
            self._client.delete(Binding(exchange, queue, routing_key, self.typeof(exchange).type).key)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: object) -> None:
        if not (if_empty and self._size(queue)):
            for binding in list(self.state.queue_bindings(queue)):
                self.queue_unbind(queue, binding.exchange, binding.routing_key)
            self._purge(queue)

    # ---- publishing

    def basic_publish(self, message: jobs.Payload, exchange: str, routing_key: str, **_: object) -> None:
        self._inplace_augment_message(message, exchange, routing_key)
        queues = set() if exchange else {routing_key}
        for binding in patiently(read_bindings, self._client, exchange) if exchange else ():
            kind = self.exchange_types[binding.exchange_type]
            table = [kind.prepare_bind(binding.queue, exchange, binding.routing_key, None)]
            if not kind.lookup(table, exchange, routing_key, None):
                continue
            if binding.subscriber:
                patiently(notify, self._client, binding, dumps(message))
            else:
                queues.add(binding.queue)
        delay, priority = jobs.take_delay(message), self._get_message_priority(message)
        for queue in queues:
            patiently(self._queue(queue).put, dumps(message), delay=delay, priority=priority)

    # ---- consuming

    def basic_consume(self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **_: object) -> None:
        self._tag_to_queue[consumer_tag] = queue
        self._callbacks[queue] = callback, no_ack
        self._restart()

    def basic_cancel(self, consumer_tag: str) -> None:
        if self._callbacks.pop(self._tag_to_queue.pop(consumer_tag, ""), None):
            self._restart()

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        if prefetch_count != self.qos.prefetch_count:
            self.qos.prefetch_count = prefetch_count
            self._restart()

    def _restart(self) -> None:
        """Stop taking jobs now. Start again when events are drained, because more changes usually follow."""
        if self._group is not None:
            self._group.stop()
            self._group = None
        if self._callbacks:
            self._post(self._start)

    def _start(self) -> None:
        names = self._callbacks.keys() - {queue for queue, _, _ in self._subscriptions}
        if names and self._group is None:
            group = self._group = QueueGroup(map(self._queue, names))
            thread = self._works[group] = threading.Thread(target=self._work, args=[group], daemon=True)
            thread.start()

    def _work(self, group: QueueGroup) -> None:
        try:
            group.work(self._on_job, concurrency=self.qos.prefetch_count or UNLIMITED_PREFETCH, grace=inf)
        except Exception as error:  # such as revoked credentials; the worker must not go on without jobs
            self._post(partial(_raise, error))
        finally:
            del self._works[group]

    def _on_job(self, job: Item) -> None:
        queue = job.queue.removeprefix(QUEUES)
        if payload := jobs.unpack(self._queue(queue), job, self.max_attempts):
            message = self.Message(payload, channel=self)
            verdicts: SimpleQueue[Verdict] = SimpleQueue()
            self._unacked[message.delivery_tag] = verdicts.put  # before the check, so that `close` cannot miss it
            self._post(partial(self._deliver, queue, message))
            if self.closed:
                self._settle(message.delivery_tag, Item.release)
            if (verdict := verdicts.get()) is not Item.done:  # `work` does that better
                verdict(job)

    def _on_broadcast(self, queue: str, value: bytes) -> None:
        self._post(lambda: self._deliver(queue, self.Message(loads(value), channel=self)))

    def _deliver(self, queue: str, message: Any) -> bool:
        if queue not in self._callbacks:
            self._settle(message.delivery_tag, Item.release)
            return False
        callback, no_ack = self._callbacks[queue]
        if no_ack:
            self.basic_ack(message.delivery_tag)
        callback(message)
        return True

    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Any:
        if (job := self._queue(queue).take(timeout=0)) is None:
            return None
        message = self.Message(loads(job.value), channel=self)
        self._unacked[message.delivery_tag] = lambda verdict: verdict(job)
        if no_ack:
            self.basic_ack(message.delivery_tag)
        return message

    # ---- verdicts

    def _settle(self, delivery_tag: str, verdict: Verdict) -> None:
        if accept := self._unacked.pop(delivery_tag, None):
            accept(verdict)

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self._settle(delivery_tag, Item.done)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        self._settle(delivery_tag, jobs.requeue if requeue else jobs.reject)

    def basic_recover(self, requeue: bool = False) -> None:
        for delivery_tag in list(self._unacked):
            self._settle(delivery_tag, Item.release)

    def close(self) -> None:
        self._callbacks.clear()
        self._restart()
        super().close()
        with suppress(*OUTAGE):
            self.basic_recover()
        while self._subscriptions:
            self._subscriptions.popitem()[1].close()
        for group, thread in self._works.copy().items():
            thread.join(CLOSE_SECONDS)
            group.close()


def _raise(error: Exception) -> None:
    raise error


class Transport(virtual.Transport):
    Channel = Channel
    driver_type = driver_name = "zraft"
    can_parse_url = True
    connection_errors = (*virtual.Transport.connection_errors, *OUTAGE)
    default_connection_params: dict[str, object] = {}
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def as_uri(self, uri: str | None, include_password: bool = False, mask: str = "**") -> str:
        return uri or "zraft://"

    def establish_connection(self) -> Transport:
        self.namespace = open_namespace(self.client.hostname, self.client.transport_options)
        patiently(self.namespace.ping)
        self._inbox: deque[Callable[[], bool | None]] = deque()
        self._reader, self._writer = socket.socketpair()  # readable while there are events, for Celery's event loop
        self._writer.setblocking(False)
        self._hub: Any = None
        return super().establish_connection()

    def close_connection(self, connection: Transport) -> None:
        if self._hub is not None:
            self._hub.remove(self._reader)
        super().close_connection(connection)
        self._reader.close()
        self._writer.close()

    def post(self, event: Callable[[], bool | None]) -> None:
        """Have the consuming thread call `event`, which returns whether it has delivered a message."""
        self._inbox.append(event)
        self._wake()

    def _wake(self) -> None:
        with suppress(OSError):  # the socket is full or closed
            self._writer.send(b"\0")

    def register_with_event_loop(self, connection: Transport, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self._reader, self._handle_event)

    def drain_events(self, connection: Transport, timeout: float | None = None) -> None:
        self._reader.settimeout(None if timeout is None else max(timeout, 1e-6))  # 0 would raise another error
        while not self._handle_event():
            pass

    def _handle_event(self) -> bool | None:
        """Only one, because the solo pool runs a task here, and acknowledges it in the next turn of the loop."""
        self._reader.recv(4096)
        if not self._inbox:
            return False
        event = self._inbox.popleft()
        if self._inbox:
            self._wake()
        return event()
