"""The numbers and arguments of commands. `zraft.statemachine.command_handlers` executes them.

The texts here are part of the replicated state, as those of `zraft.statemachine.limits` are: none may ever change.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum

from zraft.enums import direct_members
from zraft.levels import HIGHEST_LEVEL, LEVEL_1, LEVEL_2, LEVEL_3
from zraft.statemachine.limits import (
    MAX_SIGNED,
    MAX_TTL_MS,
    MIN_TTL_MS,
    Arguments,
    CodecError,
    check_cas,
    check_count,
    check_integer,
    check_key_alone,
    check_no_arguments,
    check_set,
    unknown_command,
    unknown_level_2_command,
)
from zraft.statemachine.txn_schema import check_lease, parse_transaction


@direct_members
class Op(IntEnum):
    """What a command does.

    OPEN_SESSION carries session 0 and number 0, because it makes the session. A BATCH has several other commands, each
    with the next number, and with an effect and an answer of its own. Those after BATCH are valid from feature level 2
    on."""

    OPEN_SESSION = 1
    CLOSE_SESSION = 2
    SET = 3
    DELETE = 4
    CAS = 5
    BATCH = 6
    TRANSACTION = 7
    GRANT = 8
    RENEW = 9
    REVOKE = 10
    FORGET = 11


_LEVEL_2_OPS = frozenset(map(int, (Op.TRANSACTION, Op.GRANT, Op.RENEW, Op.REVOKE, Op.FORGET)))
_BATCHED = frozenset(map(int, (Op.SET, Op.DELETE, Op.CAS)))
BATCHED = {LEVEL_1: _BATCHED, LEVEL_2: _BATCHED | _LEVEL_2_OPS, LEVEL_3: _BATCHED | _LEVEL_2_OPS}
"""Feature level -> the commands that a batch may have."""


def check_arguments(op: int, arguments: Arguments, level: int = HIGHEST_LEVEL) -> Arguments:
    """Return the arguments of command `op`, those of a transaction as a `Transaction`. Raises `CodecError` unless their
    number, types and sizes are correct, and the command is valid at this feature level."""
    check = _ARGUMENT_CHECKS.get(op)
    if check is None or (op in _LEVEL_2_OPS and level < LEVEL_2):
        raise unknown_command(op) if level < LEVEL_2 else unknown_level_2_command(op)
    if op == Op.GRANT and level >= LEVEL_3:
        check = _check_level_3_grant
    return check(arguments) or arguments


def _check_grant(arguments: Arguments) -> None:
    check_count("a grant", arguments, 2, "lease or 0, ttl_ms")
    check_lease(arguments[0], or_none=True)
    check_integer("ttl_ms", arguments[1], MIN_TTL_MS, MAX_TTL_MS)


def _check_level_3_grant(arguments: Arguments) -> None:
    if len(arguments) < 2 or [type(option) for option in arguments[2:]] not in ([], [bool]):
        raise CodecError("a grant takes a lease or 0, ttl_ms and optionally the boolean auto_revoke")
    _check_grant(arguments[:2])


def _check_renew(arguments: Arguments) -> None:
    check_count("a renewal", arguments, 1, "[lease, ...]")
    if type(arguments[0]) is not tuple or not arguments[0]:
        raise CodecError("a renewal takes an array of leases")
    for lease in arguments[0]:
        check_lease(lease)


def _check_revoke(arguments: Arguments) -> None:
    check_count("revoke", arguments, 1, "lease")
    check_lease(arguments[0])


def _check_forget(arguments: Arguments) -> None:
    check_count("forget", arguments, 1, "revision")
    check_integer("revision", arguments[0], 0, MAX_SIGNED)


_ARGUMENT_CHECKS: dict[int, Callable[[Arguments], Arguments | None]] = {
    Op.OPEN_SESSION: check_no_arguments,
    Op.CLOSE_SESSION: check_no_arguments,
    Op.SET: check_set,
    Op.DELETE: check_key_alone,
    Op.CAS: check_cas,
    Op.TRANSACTION: parse_transaction,
    Op.GRANT: _check_grant,
    Op.RENEW: _check_renew,
    Op.REVOKE: _check_revoke,
    Op.FORGET: _check_forget,
}
