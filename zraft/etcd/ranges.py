"""Translation of range requests and responses between etcd and zraft."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from zraft import AsyncClient, Entries, KeyValue
from zraft.errors import FutureRevision, RevisionCompacted
from zraft.etcd.errors import no_key, outpaced
from zraft.etcd.rpc_pb2 import KeyValue as EtcdKeyValue
from zraft.etcd.rpc_pb2 import RangeRequest, RangeResponse, ResponseHeader
from zraft.txn import Attribute, Comparison, Keys, entry

FEW_KEYS, FEW_BYTES = 1000, 512 * 1024
"""A result within these limits fits in one page, so it is read atomically. So is a single key of any size."""

LARGE_RANGE_S = 60.0
MAX_ATTEMPTS = 3

_ORDERS: dict[int, Attribute[Any]] = {
    RangeRequest.VERSION: entry.version,
    RangeRequest.CREATE: entry.create_revision,
    RangeRequest.MOD: entry.mod_revision,
}


def keys_of(key: bytes, range_end: bytes) -> Keys:
    """Convert an etcd key range. An empty `range_end` selects one key, and a zero byte means no upper bound."""
    if not range_end:
        return Keys(key, key + b"\0")
    return Keys(key, None if range_end == b"\0" else range_end)


class Reading(NamedTuple):
    """The arguments for zraft's `range`. A `limit` of None reads all keys."""

    keys: Keys
    limit: int | None
    options: dict[str, Any]


def range_arguments(request: RangeRequest) -> Reading:
    """Convert a range request to arguments for zraft's `range`. Raises `EtcdError`.

    zraft cannot sort by value, so in that case the whole range is read and `range_response` sorts it.
    """
    if not request.key:
        raise no_key()
    keys = keys_of(request.key, request.range_end)
    if request.count_only:
        return Reading(keys, 0, {})
    sorts_here = request.sort_target == RangeRequest.VALUE
    options = {
        "order": _ORDERS.get(request.sort_target),
        "descending": request.sort_order == RangeRequest.DESCEND and not sorts_here,
        "keys_only": request.keys_only and not sorts_here,
        "where": list(_conditions(request)),
    }
    return Reading(keys, request.limit if request.limit > 0 and not sorts_here else None, options)


def _conditions(request: RangeRequest) -> Iterable[Comparison]:
    if request.min_mod_revision > 0:
        yield entry.mod_revision > request.min_mod_revision - 1
    if request.max_mod_revision:
        yield entry.mod_revision < request.max_mod_revision + 1
    if request.min_create_revision > 0:
        yield entry.create_revision > request.min_create_revision - 1
    if request.max_create_revision:
        yield entry.create_revision < request.max_create_revision + 1


async def read(client: AsyncClient, reading: Reading, revision: int, stale: bool = False) -> Entries:
    """Read a range atomically at `revision`, or at the current revision if that is 0.

    `AsyncClient.range` is consistent across pages only with an explicit revision, so a large range is read again at the
    revision of its first page. If that revision is compacted meanwhile, the read restarts. Raises `EtcdError` after
    `MAX_ATTEMPTS` attempts.
    """
    keys, limit, options = reading
    few = FEW_KEYS if limit is None else min(limit, FEW_KEYS)
    for _ in range(MAX_ATTEMPTS):
        found = await client.range(keys, limit=few, **options, revision=revision, stale=stale)
        is_all = few == limit or not found.more
        if is_all and (len(found) < 2 or sum(len(key) + len(value) for key, value in found) <= FEW_BYTES):
            return found
        at = revision or found.revision
        try:
            whole = await client.range(keys, limit=limit, **options, revision=at, stale=stale, timeout=LARGE_RANGE_S)
        except (RevisionCompacted, FutureRevision):  # a stale read can fail over to a lagging node
            if revision:
                raise
        else:
            whole.revision = found.revision
            return whole
    raise outpaced()


def range_response(request: RangeRequest, found: Entries, header: ResponseHeader) -> RangeResponse:
    """Build a range response, sorting by value if requested."""
    entries: list[KeyValue] = list(found)
    more = found.more and not request.count_only
    if request.sort_target == RangeRequest.VALUE and not request.count_only:
        entries.sort(key=lambda each: each.value, reverse=request.sort_order == RangeRequest.DESCEND)
        if 0 < request.limit < len(entries):
            del entries[request.limit :]
            more = True
    kvs = [key_value(each, with_value=not request.keys_only) for each in entries]
    return RangeResponse(header=header, kvs=kvs, more=more, count=found.total)


def key_value(found: KeyValue, with_value: bool = True) -> EtcdKeyValue:
    """Convert an entry to etcd's KeyValue message."""
    return EtcdKeyValue(
        key=found.key,
        value=found.value if with_value else b"",
        create_revision=found.create_revision,
        mod_revision=found.mod_revision,
        version=found.version,
        lease=found.lease,
    )
