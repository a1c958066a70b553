"""What each command adds to a write set, and answers. `zraft.statemachine.command_schema` has their arguments."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import Any

from zraft.statemachine.capacity import Capacity
from zraft.statemachine.codec import Refused, ResultCode
from zraft.statemachine.command_schema import Op
from zraft.statemachine.leases import Lease
from zraft.statemachine.limits import TooMuch
from zraft.statemachine.txn_executor import execute
from zraft.statemachine.txn_schema import Field, Transaction
from zraft.statemachine.view import field_of
from zraft.statemachine.write_set import Step, Together, WriteSet

Values = tuple[Any, ...]
"""What follows the code OK in a result."""


class NoCapacity(Exception):
    """This entry cannot take the command, or the session its answer. The client may send it again."""


def _delete(writes: WriteSet, key: bytes) -> Values:
    with Together(writes) as changes:
        was_there = changes.delete(key) is not None
    return was_there, writes.revision


def _cas(writes: WriteSet, key: bytes, expected: bytes | None, new: bytes) -> Values:
    is_expected = field_of(key, writes.find(key), Field.VALUE) == expected
    if is_expected:
        writes.set_all((key,), (new,))
    return is_expected, writes.revision


def _transact(writes: WriteSet, *fields: Any) -> Values:
    transaction = Transaction(*fields)
    holds, results = _within_capacity(writes, lambda capacity: execute(writes, transaction, capacity))
    if not writes.revision and not any(transaction):
        # The etcd gateway sends an empty transaction to leave revision 0, which etcd clients take for "no revision".
        # At feature level 2 the raising of the level has done so.
        writes.revision = 1
        writes.steps.append(Step(1, 1, (), (), ()))
    return writes.revision, holds, results


def _grant(writes: WriteSet, lease_id: int, ttl_ms: int, auto_revoke: bool = False) -> Values:
    if lease_id and writes.has_lease(lease_id):
        raise Refused(ResultCode.LEASE_EXISTS, lease_id)
    lease_id = lease_id or writes.new_lease_id()
    writes.leases[lease_id] = Lease(ttl_ms, writes.now_ms + ttl_ms, auto_revoke)
    return lease_id, ttl_ms, writes.revision


def _renew(writes: WriteSet, lease_ids: tuple[int, ...]) -> Values:
    granted = []
    for lease_id in lease_ids:
        lease = writes.find_lease(lease_id)
        if lease is not None:
            writes.leases[lease_id] = Lease(lease.ttl_ms, writes.now_ms + lease.ttl_ms, lease.auto_revoke)
        granted.append(0 if lease is None else lease.ttl_ms)
    return granted, writes.revision


def _revoke(writes: WriteSet, lease_id: int) -> Values:
    if writes.find_lease(lease_id) is None:
        raise Refused(ResultCode.LEASE_UNKNOWN, lease_id)
    _within_capacity(writes, lambda capacity: writes.end_lease(lease_id, capacity))
    return (writes.revision,)


def _forget(writes: WriteSet, revision: int) -> Values:
    if revision <= writes.oldest:
        raise Refused(ResultCode.FORGOTTEN, writes.oldest)
    if revision > writes.revision:
        raise Refused(ResultCode.FUTURE, writes.revision)
    writes.oldest = revision
    return (writes.revision,)


def _within_capacity(writes: WriteSet, act: Callable[[Capacity], Any]) -> Any:
    """Do something that is limited in one entry. If it exceeds a limit, it is refused for good only if it comes first:
    otherwise the answer would depend on the commands before it in its batch."""
    if writes.capacity is None:
        raise NoCapacity
    capacity = copy(writes.capacity)
    try:
        result = act(capacity)
    except TooMuch:
        if writes.capacity.is_untouched:
            raise
        raise NoCapacity from None
    writes.capacity = capacity
    return result


EFFECTS: dict[int, Callable[..., Values]] = {
    Op.DELETE: _delete,
    Op.CAS: _cas,
    Op.TRANSACTION: _transact,
    Op.GRANT: _grant,
    Op.RENEW: _renew,
    Op.REVOKE: _revoke,
    Op.FORGET: _forget,
}
"""Each takes the arguments that `commands.check_arguments` returns. A SET is executed by `StateMachine` itself."""
