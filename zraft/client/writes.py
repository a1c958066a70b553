"""`ttl=` and `fence=` for all writes, which are sent as transactions when they have either.

A put with a TTL carries the grant of a lease, which the cluster revokes when its last key is overwritten or deleted.
Below feature level 5, or if the caller passes no `ClusterLevel`, `writes_fallback` executes such a write.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from zraft.client import txn, writes_fallback
from zraft.client.cluster_level import ClusterLevel, shows_below
from zraft.client.core.requests import Request, query
from zraft.client.ttl_steps import Steps, raise_first, send, settle, ttls_of, with_leases
from zraft.client.txn import Comparison, Held, Operation, Ttl, TxnResult
from zraft.errors import InvalidRequest, LockLost, Unsupported, ZraftError
from zraft.protocol.codec import Query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.levels import LEVEL_5
from zraft.protocol.query_schema import is_read_only
from zraft.protocol.txn_schema import Grant, Transaction, fields_of_transaction


class Fence(Protocol):
    """An exclusive claim that can guard a write through `fence=`: a lock, an election or a job."""

    @property
    def held(self) -> Comparison:
        """A comparison that is true only while the caller holds the claim."""


def read_or_commit(
    transaction: Operation, fence: Fence | None, stale: bool, level: ClusterLevel | None = None
) -> Steps[TxnResult]:
    """Execute a transaction, as a query that skips the log if it cannot write."""
    fields = transaction.fields
    assert isinstance(fields, Transaction)
    # A log entry first expires the leases that are due, which a check of a lock relies on.
    is_query = fence is None and not transaction.fences and is_read_only(fields)
    if stale and not is_query:
        raise InvalidRequest("txn: `stale` needs a transaction without puts, deletes and checks of a lock")
    if is_query and (any(fields) or stale):  # an empty command is how callers raise the feature level
        arguments = fields_of_transaction(fields)
        request = query("txn", partial(txn.to_result, transaction), Query.TRANSACTION, *arguments)
        kind = RequestKind.READ_HERE if stale else RequestKind.READ
        # A namespace needs `arguments`, because the body does not show which keys already have their prefix.
        with suppress(Unsupported):  # nodes before 0.3.0 have only the command
            result: TxnResult = yield request._replace(kind=kind, returns_revision=True, arguments=arguments)
            return result
    return (yield from commit("txn", transaction, fence, level))


def commit(
    name: str, transaction: Operation, fence: Fence | None, level: ClusterLevel | None = None
) -> Steps[TxnResult]:
    """Execute a transaction, labeled `name` in error messages. Raises `LockLost` if the fence does not hold."""
    result: TxnResult | None
    if fence is None and not ttls_of(transaction.fields):
        result = yield txn.transaction(transaction, name)
    else:
        (result,) = yield from commit_each(name, [transaction], fence, level)
    if result is None:
        raise LockLost(f"{name}: the lock was lost, so nothing was written")
    return result


def commit_each(
    name: str, transactions: Sequence[Operation], fence: Fence | None, level: ClusterLevel | None
) -> Steps[Sequence[TxnResult | None]]:
    """Execute independent transactions concurrently. The result of one that the fence rejected is None."""
    if fence is None:
        return (yield from _execute(name, transactions, lambda each: each, level))
    held = getattr(fence, "held", None)
    if not isinstance(held, Comparison):
        raise TypeError(f"{name}: fence must be a lock, an election or a job, not {type(fence).__name__}")

    def still_held(fenced: Operation) -> Operation:
        # The lock may have been lost during the grant, and a restored cluster can still have its key.
        if fence.held.condition == held.condition:
            return fenced
        return txn.txn([held.keys.create_revision < 0])

    check = held if isinstance(held, Held) else Held(held)
    results = yield from _execute(name, [txn.txn([check], [each]) for each in transactions], still_held, level)
    for result in results:
        if not result.succeeded:
            check.on_rejected()
    return [result.results[0] if result.succeeded else None for result in results]


def _execute(
    name: str,
    transactions: Sequence[Operation],
    after_grant: Callable[[Operation], Operation],
    level: ClusterLevel | None,
) -> Steps[list[TxnResult]]:
    """Execute transactions, with a lease for each of their TTLs."""
    grants = [{ttl: Grant(0, int(ttl), auto_revoke=True) for ttl in ttls_of(each.fields)} for each in transactions]
    # This also validates the transactions before any lease is granted for them.
    requests = [_with_grants(name, each, its) for each, its in zip(transactions, grants, strict=True)]
    if not any(grants):
        return (yield from send(requests))
    results: dict[int, TxnResult] = {}
    fallback = partial(writes_fallback.execute, name, transactions, after_grant, results)
    if level is None:
        yield from fallback()
    else:
        yield from level.choose_steps(LEVEL_5, partial(_execute_with_grants, requests, results), fallback)
    return [results[at] for at in range(len(transactions))]


def _with_grants(name: str, transaction: Operation, grants: Mapping[Ttl, Grant]) -> Request:
    if grants:
        transaction = transaction._replace(fields=with_leases(transaction.fields, grants))
    return txn.transaction(transaction, name)


def _execute_with_grants(requests: list[Request], results: dict[int, TxnResult]) -> Steps[None]:
    """Add the results by position, even if it raises: the level may rise between two requests, and the fallback must
    not repeat those that were applied."""
    errors = []
    for at, outcome in enumerate((yield from settle(requests))):
        if isinstance(outcome, ZraftError):
            errors.append(outcome)
        else:
            results[at] = outcome
    # Any other error comes first, or the fallback would repeat a write whose outcome is unknown.
    raise_first(sorted(errors, key=lambda error: shows_below(error, LEVEL_5)))
