"""The result backend."""

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from celery import states
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import TimeoutError as CeleryTimeoutError
from kombu.exceptions import EncodeError

import zraft
from zraft import txn
from zraft.integrations.celery import cluster
from zraft.integrations.celery.cluster import OUTAGE, RETRY_SECONDS, NoRoom, log, open_namespace, patiently

LEASES = 1024
"""Results that expire at about the same time share a lease. So there are about this many, and not one for each."""

type Meta = dict[str, Any]


class Backend(KeyValueStoreBackend):
    task_keyprefix, group_keyprefix, chord_keyprefix = "results/", "groups/", "chords/"
    supports_autoexpire = supports_native_join = supports_result_compression = implements_incr = True

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        conf = self.app.conf
        self._client = open_namespace(self.url, conf.broker_transport_options | conf.result_backend_transport_options)
        self._shared: zraft.KeyValue | None = None  # has the current lease

    def __reduce__(self, args: tuple[object, ...] = (), kwargs: Meta | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, OUTAGE)

    def get(self, key: bytes) -> bytes | None:
        return patiently(self._client.get, key)

    def mget(self, keys: list[bytes]) -> list[bytes | None]:
        return patiently(self._client.get_many, keys)

    def delete(self, key: bytes) -> None:
        patiently(self._client.delete, key)

    def set(self, key: bytes, value: str | bytes) -> None:
        try:
            patiently(self._write, {key: value})
        except NoRoom:
            raise
        except zraft.InvalidRequest as error:  # Celery stores this error instead
            raise EncodeError(f"cannot store the result: {error}") from None

    def _write(self, values: Mapping[bytes, zraft.Data], only_if: Sequence[txn.Comparison] = ()) -> None:
        """Store values that expire. Processes find the current lease through a key, since each may store only one."""

        def commit(values: Mapping[bytes, zraft.Data], **expiry: Any) -> None:
            self._client.txn(only_if, [txn.put(key, value, **expiry) for key, value in values.items()])

        if not (seconds := self._chord_result_expires):
            return commit(values)
        step = max(seconds / LEASES, 1.0)
        name = b"leases/%g/%d" % (seconds, time.time() // step)
        if (shared := self._shared) is None or shared.key != name:
            shared = self._shared = self._client.get_entry(name)
        if shared is not None:
            with suppress(zraft.InvalidRequest):  # the lease may be full, have ended, or belong to other credentials
                return commit(values, lease=shared.lease)
        self._shared = None
        commit({**values, name: ""}, ttl=seconds + step)

    # ---- a full quota

    def store_result(self, task_id: str, result: object, state: str, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().store_result(task_id, result, state, *args, **kwargs)
        except NoRoom as error:
            is_awaited = state in states.READY_STATES and getattr(kwargs.get("request"), "chord", None)
            if is_awaited and cluster.can_be_requeued():
                raise
            log.error("the result of task %s is lost: %s", task_id, error)
            if state == states.SUCCESS:  # the error may still fit, and spares the caller its timeout
                with suppress(NoRoom):
                    super().store_result(task_id, zraft.ResultLost(str(error)), states.FAILURE)
            return result

    def mark_as_failure(self, task_id: str, exc: BaseException, *args: Any, **kwargs: Any) -> None:
        if not cluster.can_be_requeued():
            with suppress(NoRoom):  # in the main process, it would leave the message unsettled, or end the worker
                super().mark_as_failure(task_id, exc, *args, **kwargs)
        elif not cluster.lacks_room(exc):  # that is no failure: the workflow goes on when an operator requeues the task
            super().mark_as_failure(task_id, exc, *args, **kwargs)

    def mark_as_revoked(self, task_id: str, *args: Any, **kwargs: Any) -> None:
        with suppress(NoRoom):
            super().mark_as_revoked(task_id, *args, **kwargs)

    def chord_error_from_stack(self, callback: Any, exc: BaseException | None = None) -> Any:
        if isinstance(error := sys.exception(), NoRoom):  # the body did not fit
            raise error
        return super().chord_error_from_stack(callback, exc)

    def delete_group(self, group_id: str) -> None:
        if not isinstance(sys.exception(), NoRoom):  # the chord's last task needs its header when it runs again
            super().delete_group(group_id)

    # ---- chords

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self.set(self.get_key_for_chord(group_id, "/size"), str(chord_size))

    def on_chord_part_return(self, request: Any, state: str, result: object, **kwargs: Any) -> None:
        """Count each task once, however often it runs. The last one calls the body, also if it runs again."""
        if not request.group:
            return
        key = partial(self.get_key_for_chord, request.group)
        own = key(f"/returned/{request.id}")
        patiently(self._write, {own: "", key("/last"): own}, only_if=[txn.key(own).version == 0])
        reads = [txn.get(key("/last")), txn.get(key("/size")), txn.range(key("/returned/"), limit=0)]
        last, size, returned = patiently(self._client.txn, [], reads).results
        if last == own and size and returned.total == int(size):
            request.chord["chord_size"] = 1
            super().on_chord_part_return(request, state, result, **kwargs)
            patiently(self._client.delete_prefix, key("/"))

    def incr(self, key: bytes) -> int:
        return 1  # the base class sees only the last task of a chord

    # ---- waiting

    def wait_for_pending(self, result: Any, on_message: Any = None, **options: Any) -> Any:
        if on_message:  # the base class refuses it
            self.wait_for(result.id, on_message=on_message, **options)
        return super().wait_for_pending(result, **options)

    def wait_for(self, task_id: str, timeout: float | None = None, **options: Any) -> Meta:
        [(_, meta)] = self.get_many([task_id], timeout, **options)
        return meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = None,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        READY_STATES: Set[str] = states.READY_STATES,
        **_: object,
    ) -> Iterator[tuple[str, Meta]]:
        """Yield the results as they arrive, through any outage that ends within `timeout`."""
        pending = {self.get_key_for_task(each): each for each in task_ids}
        deadline = time.monotonic() + (inf if timeout is None else timeout)
        while pending:
            try:
                for found in self._follow(pending, interval or RETRY_SECONDS, deadline):
                    for key, value in found:
                        if value and key in pending:
                            meta = self.decode_result(value)
                            if on_message:
                                on_message(meta)
                            if meta["status"] in READY_STATES:
                                yield pending.pop(key), meta
                    if on_interval:  # also at the end, where it raises the error of a chord's header
                        on_interval()
            except zraft.Unavailable, zraft.Compacted:
                time.sleep(min(RETRY_SECONDS, max(0, deadline - time.monotonic())))
            if pending and time.monotonic() >= deadline:
                raise CeleryTimeoutError("The operation timed out.")

    def _follow(
        self, pending: dict[bytes, str], interval: float, deadline: float
    ) -> Iterator[Iterable[tuple[bytes, bytes | None]]]:
        """Yield the values of these keys, and then their changes, at least once in each interval."""
        keys, since = list(pending), self._client.revision()
        yield zip(keys, self._client.get_many(keys), strict=True)
        keys_only = len(keys) > 1  # then the range includes the results of other tasks
        watched = txn.between(min(keys), max(keys) + b"\0")
        with self._client.watch(watched, since=since, keys_only=keys_only, deletes=False) as watch:
            while pending and (seconds := deadline - time.monotonic()) > 0:
                batch = watch.next_batch(min(seconds, interval))
                found = [(each.key, each.value) for each in (batch.changes if batch else ()) if each.key in pending]
                keys = [key for key, _ in found]
                yield zip(keys, self._client.get_many(keys), strict=True) if keys_only and keys else found
