"""What `writes` and its fallback share: replacing the TTLs in a transaction, and sending several transactions."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping
from copy import copy
from typing import Any, TypeVar

from zraft.client.core.requests import Request
from zraft.client.txn import Ttl, TxnResult
from zraft.errors import ZraftError
from zraft.protocol.txn_schema import Grant, Put, Transaction

T = TypeVar("T")
Steps = Generator[Request | list[Request], Any, T]


def ttls_of(fields: object, result: object = None) -> list[Ttl]:
    """Return the TTLs of all puts in an operation or, given its result, of those that were executed."""
    if isinstance(fields, Put):
        return [fields.lease] if isinstance(fields.lease, Ttl) else []
    ttls = []
    if isinstance(fields, Transaction):
        if not isinstance(result, TxnResult):  # a recipe may have converted it, so any put may have run
            for each in (*fields.then, *fields.otherwise):
                ttls += ttls_of(each)
        else:
            branch = fields.then if result.succeeded else fields.otherwise
            for each, its_result in zip(branch, result.results, strict=True):
                ttls += ttls_of(each, its_result)
    return ttls


def with_leases(fields: Any, lease_ids: Mapping[Ttl, int | Grant]) -> Any:
    if isinstance(fields, Put) and isinstance(fields.lease, Ttl):
        return fields._replace(lease=lease_ids[fields.lease])
    if isinstance(fields, Transaction):
        then = tuple(with_leases(each, lease_ids) for each in fields.then)
        return fields._replace(then=then, otherwise=tuple(with_leases(each, lease_ids) for each in fields.otherwise))
    return fields


def settle(requests: list[Request]) -> Steps[list[Any]]:
    """Send requests, and return the response or the error of each."""
    try:
        return (yield from send([request._replace(cleans_up=True) for request in requests]))
    except ZraftError as error:  # the client is closed, or its thread does not respond
        return [copy(error)] * len(requests)  # without the traceback, whose frames would refer to this list


def raise_first(outcomes: Iterable[object]) -> None:
    """Raise the first error among the outcomes of `settle`, if there is one."""
    for outcome in outcomes:
        if isinstance(outcome, ZraftError):
            # Several frames hold the original. That reference cycle would keep the caller's variables alive.
            raise copy(outcome)


def send(requests: list[Request]) -> Steps[list[Any]]:
    # A single request has a faster path through the client than a list.
    responses: list[Any] = [(yield requests[0])] if len(requests) == 1 else (yield requests)
    return responses
