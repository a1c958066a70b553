"""The bindings of queues to exchanges, which are keys, so that every producer sees them.

The binding of a temporary queue, as for remote control, replies and events, is a *subscription*. It has a lease, and
no jobs: a producer writes each message over the binding's value, and the subscriber's watch reports every write. So
nothing outlasts the subscriber, and nothing is written for an event to which nobody listens.
"""

import json
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

import zraft
from zraft import txn
from zraft.integrations.celery.cluster import RETRY_SECONDS, log


class Binding(NamedTuple):
    exchange: str
    queue: str
    routing_key: str
    exchange_type: str
    subscriber: str = ""  # during a deploy, two workers can have the same name

    @property
    def key(self) -> str:
        return f"bindings/{json.dumps(self)}"


def read_bindings(client: zraft.Client, exchange: str) -> list[Binding]:
    entries = client.range(f"bindings/[{json.dumps(exchange)},", keys_only=True)
    return [Binding(*json.loads(entry.key.removeprefix(b"bindings/"))) for entry in entries]


def notify(client: zraft.Client, binding: Binding, value: str) -> None:
    try:
        client.txn([txn.key(binding.key).version > 0], [txn.put(binding.key, value, lease=None)])
    except zraft.QuotaExceeded as error:  # a worker could not start, and so not free any space
        log.warning("dropped a message for %s: %s", binding.queue, error)


class Subscription:
    """Passes the messages of a binding to `deliver` in a thread, and binds again if its lease is lost."""

    def __init__(self, client: zraft.Client, binding: Binding, ttl: float, deliver: Callable[[bytes], None]) -> None:
        self._client, self._binding, self._ttl, self._deliver = client, binding, ttl, deliver
        self._watch: zraft.Watch | None = None
        self._is_closed = False
        self._has_tried = threading.Event()
        self._thread = threading.Thread(target=self._run, name="zraft-subscription", daemon=True)
        self._thread.start()
        self._has_tried.wait()  # a reply must find the binding

    def close(self) -> None:
        self._is_closed = True
        if self._watch is not None:
            self._watch.close()
        self._thread.join(2 * RETRY_SECONDS)

    def _run(self) -> None:
        while not self._is_closed:
            try:
                self._listen()
            except zraft.ZraftError as error:
                self._has_tried.set()
                if not self._is_closed:
                    log.warning("%s receives no messages, and will try again: %s", self._binding.queue, error)
                    time.sleep(RETRY_SECONDS)

    def _listen(self) -> None:
        key = self._binding.key
        with self._client.lease(self._ttl) as lease:
            since = self._client.set(key, "", lease=lease)
            with self._client.watch(key, since=since, deletes=False) as self._watch:
                self._has_tried.set()
                while not self._is_closed and not lease.lost:
                    if (change := self._watch.next(RETRY_SECONDS)) and change.value:
                        self._deliver(change.value)
