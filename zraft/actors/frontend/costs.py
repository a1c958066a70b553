"""Estimates the work of replicating and applying a command, in microseconds of CPU time.

Rough figures are enough, because `window` corrects their scale from measured latencies.
"""

from __future__ import annotations

from operator import itemgetter
from typing import Any

from zraft.protocol.codec import Op, unpack_fields
from zraft.protocol.permissions import split_header
from zraft.protocol.txn_schema import Operation, Read
from zraft.statemachine.set_groups import SET_START

ENTRY_COST = 30
COMMAND_COST = 5
OPERATION_COST = 25  # each comparison and operation of a transaction
KEY_COST = 2  # each key that is read, or lease that is renewed
BYTES_PER_COST = 64
SCAN_COST = 20_000
"""A range may hold any number of keys, so assume that it uses up the entry's budget (`statemachine.capacity`)."""

_BATCH, _TRANSACTION, _FORGET = int(Op.BATCH), int(Op.TRANSACTION), int(Op.FORGET)
_ONLY_RENEW = {int(Op.RENEW)}
_op = itemgetter(0)


def estimate(body: bytes) -> tuple[int, bool, int | None]:
    """Return the cost of a command or batch, whether it only renews leases, and the revision it compacts to, if any.

    The last is for the audit log, which would otherwise have to decode every command again.
    """
    cost = ENTRY_COST + len(body) // BYTES_PER_COST
    compacts_to = None
    if body[:1] == SET_START:  # none of the commands below has as many fields as a SET
        return cost + COMMAND_COST, False, None
    try:
        fields = unpack_fields(split_header(body)[1])
        commands = fields[4] if fields[3] == _BATCH else (fields[3:],)
        cost += COMMAND_COST * len(commands)
        ops = set(map(_op, commands))
        if ops == _ONLY_RENEW:
            return cost + KEY_COST * sum(len(command[1]) for command in commands), True, None
        if _FORGET in ops:
            revisions = [each[1] for each in commands if each[:-1] == (_FORGET,) and type(each[1]) is int]
            compacts_to = max(revisions, default=None)
        if _TRANSACTION in ops:
            cost += min(SCAN_COST, sum(_transaction_cost(*each[1:]) for each in commands if each[0] == _TRANSACTION))
    except Exception:  # the state machine rejects what is malformed; msgpack's errors have no common base class
        pass
    return cost, False, compacts_to


def _transaction_cost(comparisons: Any, then: Any, otherwise: Any) -> int:
    cost = sum(OPERATION_COST if _is_one_key(*comparison[:2]) else SCAN_COST for comparison in comparisons)
    return cost + max(sum(map(_operation_cost, then)), sum(map(_operation_cost, otherwise)))


def _operation_cost(operation: Any) -> int:
    kind = operation[0]
    if kind == Operation.TRANSACTION:
        return OPERATION_COST + _transaction_cost(*operation[1:])
    if kind == Operation.PUT or _is_one_key(*operation[1:3]):
        return OPERATION_COST
    if kind == Operation.READ:
        read = Read(*operation[1:])
        if type(read.limit) is int and not read.order and not read.conditions:
            return OPERATION_COST + KEY_COST * max(0, read.limit)
    return SCAN_COST


def _is_one_key(start: bytes, end: bytes | None) -> bool:
    return end == start + b"\0"
