"""`ttl=` and `fence=` for all writes, which are sent as transactions when they have either.

A put with a TTL needs a lease. At feature level 5 the put carries the grant. Below that level, or if the caller passes
no `ClusterLevel`, the lease is granted first, and revoked if it gets no key.

From level 3 on the cluster revokes the lease when its last key is overwritten or deleted. Below that level it stays
until it expires: a client cannot revoke it safely, because it cannot check atomically that no key is attached.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any, Protocol, TypeVar

from zraft.client import leases, txn
from zraft.client.cluster_level import ClusterLevel
from zraft.client.core.requests import Request, command, query, rejection
from zraft.client.txn import Comparison, Held, Operation, Ttl, TxnResult
from zraft.errors import InvalidRequest, LockLost, OutcomeUnknown, Unsupported, ZraftError
from zraft.protocol.codec import Op, Query, ResultCode
from zraft.protocol.kinds import RequestKind
from zraft.protocol.levels import LEVEL_5
from zraft.protocol.query_schema import is_read_only
from zraft.protocol.rejections import Reason, reason_of
from zraft.protocol.txn_schema import Grant, Put, Transaction, fields_of_transaction

T = TypeVar("T")
Steps = Generator[Request | list[Request], Any, T]


class Fence(Protocol):
    """An exclusive claim that can guard a write through `fence=`: a lock, an election or a queue item."""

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
    if fence is None and not _ttls(transaction.fields):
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
        raise TypeError(f"{name}: fence must be a lock, an election or a queue item, not {type(fence).__name__}")

    def still_held(fenced: Operation) -> Operation:
        # The lock may have been lost during the grant, and a restored cluster can still have its key.
        if fence.held.condition == held.condition:
            return fenced
        return txn.txn([held.keys.create_revision < 0])

    check = held if isinstance(held, Held) else Held(held)
    results = yield from _execute(name, [txn.txn([check], [each]) for each in transactions], still_held, level)
    if not all(result.succeeded for result in results):
        check.on_rejected()
    return [result.results[0] if result.succeeded else None for result in results]


def _execute(
    name: str,
    transactions: Sequence[Operation],
    after_grant: Callable[[Operation], Operation],
    level: ClusterLevel | None,
) -> Steps[list[TxnResult]]:
    """Execute transactions, and retry each that had no effect because the lease for one of its TTLs expired first."""
    grants = [{ttl: Grant(0, int(ttl), auto_revoke=True) for ttl in _ttls(each.fields)} for each in transactions]
    # This also validates the transactions before any lease is granted for them.
    requests = [_with_grants(name, each, its) for each, its in zip(transactions, grants, strict=True)]
    if not any(grants):
        return (yield from _send(requests))
    results: dict[int, TxnResult] = {}
    if level is not None and level.may_have(LEVEL_5):
        results = yield from _attempt_with_grants(requests, level)
    while pending := {at: each for at, each in enumerate(transactions) if at not in results}:
        outcomes = yield from _attempt(name, list(pending.values()), after_grant)
        results |= {at: result for at, result in zip(pending, outcomes, strict=True) if result is not None}
    return [results[at] for at in range(len(transactions))]


def _with_grants(name: str, transaction: Operation, grants: Mapping[Ttl, Grant]) -> Request:
    if grants:
        transaction = transaction._replace(fields=_with_leases(transaction.fields, grants))
    return txn.transaction(transaction, name)


def _attempt_with_grants(requests: list[Request], level: ClusterLevel) -> Steps[dict[int, TxnResult]]:
    """Return the results by position, without those rejected for the feature level. It may rise between two of them."""
    results = {}
    for at, outcome in enumerate((yield from _settle(requests))):
        if not isinstance(outcome, ZraftError):
            results[at] = outcome
        elif reason_of(outcome) is Reason.NO_GRANT_IN_PUT:
            level.note_below(LEVEL_5)
        else:
            raise outcome
    return results


def _attempt(
    name: str, transactions: Sequence[Operation], after_grant: Callable[[Operation], Operation]
) -> Steps[list[TxnResult | None]]:
    """Grant a lease for each TTL of each transaction, execute them, and revoke the leases that got no key. The result
    of a transaction that arrived after such a lease had expired is None."""
    ttls = [dict.fromkeys(_ttls(each.fields)) for each in transactions]
    granted = yield from _grant(name, [ttl for its_ttls in ttls for ttl in its_ttls])
    unassigned = iter(granted)
    lease_ids = [{ttl: next(unassigned) for ttl in its_ttls} for its_ttls in ttls]
    try:
        requests = [_request(name, after_grant(each), ids) for each, ids in zip(transactions, lease_ids, strict=True)]
    except Exception:  # `after_grant` runs the caller's code
        yield from _revoke(granted)
        raise
    outcomes = yield from _settle(requests)
    used = {
        ids[ttl]
        for each, ids, outcome in zip(transactions, lease_ids, outcomes, strict=True)
        for ttl in _ttls_in_use(each, outcome)
    }
    yield from _revoke([lease for lease in granted if lease not in used])
    _raise_first(outcomes)
    return outcomes


def _ttls_in_use(transaction: Operation, outcome: TxnResult | ZraftError | None) -> Iterable[Ttl]:
    """Return the TTLs whose leases have a key, or may get one. Revoking those would delete the caller's write."""
    if isinstance(outcome, OutcomeUnknown):
        return _ttls(transaction.fields)
    if outcome is None or isinstance(outcome, ZraftError):
        return ()
    return _ttls(transaction.fields, outcome)


def _request(name: str, transaction: Operation, lease_ids: Mapping[Ttl, int]) -> Request:
    """Return the request with these leases for its TTLs. Its response is None if one of them has expired, and the
    error if a lease of the caller has."""
    if not lease_ids:
        return txn.transaction(transaction, name)
    request = txn.transaction(transaction._replace(fields=_with_leases(transaction.fields, lease_ids)), name)

    def convert(result: tuple[Any, ...]) -> Any:
        code, lease, *_ = result
        if code == ResultCode.OK:
            return request.convert(result)
        return None if lease in lease_ids.values() else rejection(request, code, lease)

    return request._replace(convert=convert, accepted_code=ResultCode.LEASE_UNKNOWN)


def _ttls(fields: object, result: object = None) -> list[Ttl]:
    """Return the TTLs of all puts in an operation or, given its result, of those that were executed."""
    if isinstance(fields, Put):
        return [fields.lease] if isinstance(fields.lease, Ttl) else []
    ttls = []
    if isinstance(fields, Transaction):
        if not isinstance(result, TxnResult):  # a recipe may have converted it, so any put may have run
            for each in (*fields.then, *fields.otherwise):
                ttls += _ttls(each)
        else:
            branch = fields.then if result.succeeded else fields.otherwise
            for each, its_result in zip(branch, result.results, strict=True):
                ttls += _ttls(each, its_result)
    return ttls


def _with_leases(fields: Any, lease_ids: Mapping[Ttl, int | Grant]) -> Any:
    if isinstance(fields, Put) and isinstance(fields.lease, Ttl):
        return fields._replace(lease=lease_ids[fields.lease])
    if isinstance(fields, Transaction):
        then = tuple(_with_leases(each, lease_ids) for each in fields.then)
        return fields._replace(then=then, otherwise=tuple(_with_leases(each, lease_ids) for each in fields.otherwise))
    return fields


def _grant(name: str, ttls: Sequence[Ttl], options: tuple[bool, ...] = (True,)) -> Steps[list[int]]:
    """Grant all leases or none. `options` asks the cluster to revoke each together with its last key."""
    outcomes = yield from _settle([command(name, Op.GRANT, (0, int(ttl), *options), itemgetter(1)) for ttl in ttls])
    granted = [outcome for outcome in outcomes if not isinstance(outcome, ZraftError)]
    if len(granted) < len(ttls):
        yield from _revoke(granted)
        if options and any(reason_of(outcome) is Reason.NO_AUTO_REVOKE for outcome in outcomes):
            return (yield from _grant(name, ttls, ()))
        _raise_first(outcomes)
    return granted


def _revoke(lease_ids: Sequence[int]) -> Steps[None]:
    """Revoke leases, ignoring errors: the caller needs the outcome of the write."""
    if lease_ids:
        yield from _settle([leases.revoke(lease) for lease in lease_ids])


def _settle(requests: list[Request]) -> Steps[list[Any]]:
    """Send requests, and return the response or the error of each."""
    try:
        return (yield from _send([request._replace(cleans_up=True) for request in requests]))
    except ZraftError as error:  # the client is closed, or its thread does not respond
        return [error] * len(requests)


def _raise_first(outcomes: Sequence[object]) -> None:
    for outcome in outcomes:
        if isinstance(outcome, ZraftError):
            raise outcome


def _send(requests: list[Request]) -> Steps[list[Any]]:
    # A single request has a faster path through the client than a list.
    responses: list[Any] = [(yield requests[0])] if len(requests) == 1 else (yield requests)
    return responses
