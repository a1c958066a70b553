"""Writes with `ttl=` below feature level 5: the lease is granted first, and revoked if it gets no key.

From level 3 on the cluster revokes the lease when its last key is overwritten or deleted. Below that level it stays
until it expires: a client cannot revoke it safely, because it cannot check atomically that no key is attached.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Any

from zraft.client import leases, txn
from zraft.client.core.requests import Request, command, rejection
from zraft.client.ttl_steps import Steps, raise_first, settle, ttls_of, with_leases
from zraft.client.txn import Operation, Ttl, TxnResult
from zraft.errors import OutcomeUnknown, ZraftError
from zraft.protocol.codec import Op, ResultCode
from zraft.protocol.rejections import Reason, reason_of


def execute(
    name: str,
    transactions: Sequence[Operation],
    after_grant: Callable[[Operation], Operation],
    results: dict[int, TxnResult],
) -> Steps[None]:
    """Add the results that are missing, by position. `after_grant` may replace a transaction just before it is sent.

    A transaction is retried if it had no effect because the lease for one of its TTLs expired first.
    """
    while pending := {at: each for at, each in enumerate(transactions) if at not in results}:
        outcomes = yield from _attempt(name, list(pending.values()), after_grant)
        results.update({at: result for at, result in zip(pending, outcomes, strict=True) if result is not None})


def _attempt(
    name: str, transactions: Sequence[Operation], after_grant: Callable[[Operation], Operation]
) -> Steps[list[TxnResult | None]]:
    """Grant a lease for each TTL of each transaction, execute them, and revoke the leases that got no key. The result
    of a transaction that arrived after such a lease had expired is None."""
    ttls = [dict.fromkeys(ttls_of(each.fields)) for each in transactions]
    granted = yield from _grant(name, [ttl for its_ttls in ttls for ttl in its_ttls])
    unassigned = iter(granted)
    lease_ids = [{ttl: next(unassigned) for ttl in its_ttls} for its_ttls in ttls]
    try:
        requests = [_request(name, after_grant(each), ids) for each, ids in zip(transactions, lease_ids, strict=True)]
    except Exception:  # `after_grant` runs the caller's code
        yield from _revoke(granted)
        raise
    outcomes = yield from settle(requests)
    used = {
        ids[ttl]
        for each, ids, outcome in zip(transactions, lease_ids, outcomes, strict=True)
        for ttl in _ttls_in_use(each, outcome)
    }
    yield from _revoke([lease for lease in granted if lease not in used])
    raise_first(outcomes)
    return outcomes


def _ttls_in_use(transaction: Operation, outcome: TxnResult | ZraftError | None) -> Iterable[Ttl]:
    """Return the TTLs whose leases have a key, or may get one. Revoking those would delete the caller's write."""
    if isinstance(outcome, OutcomeUnknown):
        return ttls_of(transaction.fields)
    if outcome is None or isinstance(outcome, ZraftError):
        return ()
    return ttls_of(transaction.fields, outcome)


def _request(name: str, transaction: Operation, lease_ids: Mapping[Ttl, int]) -> Request:
    """Return the request with these leases for its TTLs. Its response is None if one of them has expired, and the
    error if a lease of the caller has."""
    if not lease_ids:
        return txn.transaction(transaction, name)
    request = txn.transaction(transaction._replace(fields=with_leases(transaction.fields, lease_ids)), name)

    def convert(result: tuple[Any, ...]) -> Any:
        code, lease, *_ = result
        if code == ResultCode.OK:
            return request.convert(result)
        return None if lease in lease_ids.values() else rejection(request, code, lease)

    return request._replace(convert=convert, accepted_code=ResultCode.LEASE_UNKNOWN)


def _grant(name: str, ttls: Sequence[Ttl], options: tuple[bool, ...] = (True,)) -> Steps[list[int]]:
    """Grant all leases or none. `options` asks the cluster to revoke each together with its last key."""
    outcomes = yield from settle([command(name, Op.GRANT, (0, int(ttl), *options), itemgetter(1)) for ttl in ttls])
    granted = [outcome for outcome in outcomes if not isinstance(outcome, ZraftError)]
    if len(granted) < len(ttls):
        yield from _revoke(granted)
        if options and any(reason_of(outcome) is Reason.NO_AUTO_REVOKE for outcome in outcomes):
            return (yield from _grant(name, ttls, ()))
        raise_first(outcomes)
    return granted


def _revoke(lease_ids: Sequence[int]) -> Steps[None]:
    """Revoke leases, ignoring errors: the caller needs the outcome of the write."""
    if lease_ids:
        yield from settle([leases.revoke(lease) for lease in lease_ids])
