"""Reads of keys: from etcd's requests to zraft's, and back."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from zraft import AsyncClient, Entries, KeyValue
from zraft.errors import RevisionCompacted
from zraft.etcd.errors import no_key, outpaced
from zraft.etcd.rpc_pb2 import KeyValue as EtcdKeyValue
from zraft.etcd.rpc_pb2 import RangeRequest, RangeResponse, ResponseHeader
from zraft.txn import Attribute, Comparison, Keys, entry

FEW_KEYS, FEW_BYTES = 1000, 512 * 1024
"""What is not larger comes in one page, and so shows the keys at one moment. So does a single key of any size."""

LARGE_RANGE_S = 60.0
MOST_ATTEMPTS = 3

_ORDERS: dict[int, Attribute[Any]] = {
    RangeRequest.VERSION: entry.version,
    RangeRequest.CREATE: entry.create_revision,
    RangeRequest.MOD: entry.mod_revision,
}


def keys_of(key: bytes, range_end: bytes) -> Keys:
    """The keys that a request is about: one, those up to before `range_end`, or with a zero byte there all from `key`
    on."""
    if not range_end:
        return Keys(key, key + b"\0")
    return Keys(key, None if range_end == b"\0" else range_end)


class Reading(NamedTuple):
    """What is read: which keys, how many (None: all), and the other arguments for zraft's `range`."""

    keys: Keys
    limit: int | None
    options: dict[str, Any]


def reading_of(request: RangeRequest) -> Reading:
    """What a request wants to read. Raises `EtcdError`.

    zraft does not sort by value: then all is read, and `range_response` sorts."""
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


async def read(client: AsyncClient, reading: Reading, revision: int) -> Entries:
    """Read keys as they were at one revision; 0: the present one.

    `AsyncClient.range` promises that for all pages only if it is told the revision, which the first page says. If the
    nodes forget it meanwhile, all is read again; after some attempts, raises `EtcdError`."""
    keys, limit, options = reading
    few = FEW_KEYS if limit is None else min(limit, FEW_KEYS)
    for _ in range(MOST_ATTEMPTS):
        found = await client.range(keys, limit=few, **options, revision=revision)
        is_all = few == limit or not found.more
        if is_all and (len(found) < 2 or sum(len(key) + len(value) for key, value in found) <= FEW_BYTES):
            return found
        at = revision or found.revision
        try:
            whole = await client.range(keys, limit=limit, **options, revision=at, timeout=LARGE_RANGE_S)
        except RevisionCompacted:
            if revision:
                raise
        else:
            whole.revision = found.revision
            return whole
    raise outpaced()


def range_response(request: RangeRequest, found: Entries, header: ResponseHeader) -> RangeResponse:
    """The answer to a read."""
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
    """An entry as etcd's clients know it."""
    return EtcdKeyValue(
        key=found.key,
        value=found.value if with_value else b"",
        create_revision=found.create_revision,
        mod_revision=found.mod_revision,
        version=found.version,
        lease=found.lease,
    )
