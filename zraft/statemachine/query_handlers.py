"""Read-only query handlers, for the current revision or a past one."""

from __future__ import annotations

from zraft.statemachine.capacity import Capacity
from zraft.statemachine.codec import Rejected, ResultCode, decode_query, encode_result
from zraft.statemachine.history import ChangeBatch
from zraft.statemachine.limits import MAX_RESPONSE_BYTES, CodecError
from zraft.statemachine.query_schema import Query, WatchDetails
from zraft.statemachine.store import Store
from zraft.statemachine.txn_schema import Read
from zraft.statemachine.view import View

_OK = int(ResultCode.OK)
_GET = int(Query.GET)


def execute_query(store: Store, data: bytes, now_ms: int) -> bytes:
    """Execute a query at log time `now_ms`. Invalid `data` produces an error result, never an exception."""
    try:
        query, arguments = decode_query(data)
        if query == _GET:
            return encode_result(_OK, store.get(*arguments), store.revision)
        if query == Query.RANGE:
            return _range(store, *arguments)
        if query == Query.WATCH:  # WATCH reports a future revision as compacted
            return encode_changes(store, store.changes_since(*arguments) if arguments[0] <= store.revision else None)
        if query == Query.CHANGES:
            return _changes(store, *arguments)
        if query == Query.READ:
            return _read(store, *arguments)
        if query == Query.LEASE:
            return _lease(store, arguments[0], now_ms)
        if query == Query.CONTENDERS:
            return encode_result(_OK, *store.leases.contenders.oldest(store.records, *arguments), store.revision)
        if query == Query.POSITION:
            return encode_result(_OK, store.leases.contenders.position(store.records, *arguments), store.revision)
        after, limit = arguments
        return _leases(store, after, limit, now_ms)
    except CodecError as error:
        return encode_result(ResultCode.BAD_COMMAND, str(error))
    except Rejected as rejection:
        return encode_result(rejection.code, rejection.value)


def encode_changes(store: Store, batch: ChangeBatch | None) -> bytes:
    """Encode a watch result: [OK, changes, revision], or [FORGOTTEN, start of the history] if `batch` is None."""
    return encode_result(ResultCode.FORGOTTEN, store.history.begin) if batch is None else encode_result(_OK, *batch)


def _range(store: Store, start: bytes, end: bytes | None, limit: int, max_bytes: int) -> bytes:
    page = View(store, {}).read(Read(start, end, limit), Capacity(min(max_bytes, MAX_RESPONSE_BYTES)), whole=False)
    return encode_result(_OK, [entry[:5] for entry in page.entries], page.more, store.revision)


def _read(store: Store, revision: int, max_bytes: int, read: Read) -> bytes:
    if revision > store.revision:
        raise Rejected(ResultCode.FUTURE, store.revision)
    if revision and revision < store.oldest_readable:
        raise Rejected(ResultCode.FORGOTTEN, store.oldest_readable)
    view = store.view(revision or store.revision, read.start, read.end)
    page = view.read(read, Capacity(min(max_bytes, MAX_RESPONSE_BYTES)), whole=False)
    return encode_result(_OK, *page, store.revision)


def _changes(store: Store, since: int, start: bytes, end: bytes | None, details: WatchDetails) -> bytes:
    if since > store.revision:
        raise Rejected(ResultCode.FUTURE, store.revision)
    return encode_changes(store, store.changes_since(since, start, end, details))


def _lease(store: Store, lease_id: int, now_ms: int) -> bytes:
    lease = store.leases.by_id.get(lease_id)
    if lease is None or lease.expires_ms <= now_ms:
        raise Rejected(ResultCode.LEASE_UNKNOWN, lease_id)
    keys = sorted(store.leases.keys_of(lease_id).keys)
    return encode_result(_OK, lease.ttl_ms, lease.expires_ms - now_ms, keys, store.revision)


def _leases(store: Store, after: int | None, limit: int, now_ms: int) -> bytes:
    rows = [row for row in store.leases.rows() if (after is None or row[0] > after) and row[2] > now_ms]
    page = [
        (lease_id, ttl_ms, expires_ms - now_ms) for lease_id, ttl_ms, expires_ms, *_ in rows[: min(limit, MAX_LEASES)]
    ]
    return encode_result(_OK, page, len(rows) > len(page), store.revision)


MAX_LEASES = 10_000
"""The maximum number of leases in one response."""
