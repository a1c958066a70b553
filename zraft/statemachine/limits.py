"""What commands are refused, and in which words: part of the replicated state, so nothing here may ever change.

A session keeps the answers to its commands, refusals with their texts included, and `state_hash` covers them. Different
versions of zraft apply the same log: side by side while the nodes of a cluster are upgraded one by one, and one after
the other when a node replays what an older version wrote. If two versions differ in one limit, in the order of two
checks or in one letter of a text, the same entry leaves them with different states.

So a command that is refused today is refused for ever, in the same words. A later version may only accept more from
an entry of the log on that no older version applies, with limits and texts that stand beside these.
`tests/unit/statemachine/test_refusals_are_replicated.py` holds the state hashes that follow from this file.
"""

from __future__ import annotations

from typing import Any

from zraft.errors import ZraftError

MAX_KEY_BYTES = 4096
MAX_VALUE_BYTES = 1024 * 1024

# A range bound may be the successor of the longest key (`key + b"\0"`): that is how a reader asks for the next page.
MAX_BOUND_BYTES = MAX_KEY_BYTES + 1

# A batch is one log entry: applying it must not take long, nor what waits behind it.
MAX_BATCH_COMMANDS = 256

# The largest integer that msgpack carries: numbers of commands go up to there.
MAX_INTEGER = (1 << 64) - 1

# Of sessions, and of the answers that one of them keeps.
MAX_SESSIONS = 10_000
MAX_UNANSWERED = 8192
SESSION_TIMEOUT_MS = 15 * 60 * 1000

Arguments = tuple[Any, ...]


class CodecError(ZraftError):
    """Bytes or values are no command, query or result. `str()` says what was wrong and what was expected."""


def unknown_command(op: int) -> CodecError:
    """Return the refusal of a number that no command has. The list does not grow when commands are added."""
    known = "1 (OPEN_SESSION), 2 (CLOSE_SESSION), 3 (SET), 4 (DELETE), 5 (CAS), 6 (BATCH)"
    return CodecError(f"unknown command {op}; known are {known}")


def failed_command(error: Exception) -> CodecError:
    """Return the refusal of a command that raised an error of Python. It names only the class, because the message may
    differ from node to node."""
    return CodecError(f"the command failed: {type(error).__name__}")


def check_no_arguments(arguments: Arguments) -> None:
    """Check the arguments of OPEN_SESSION and CLOSE_SESSION."""
    check_count("opening or closing a session", arguments, 0, "none")


def check_set(arguments: Arguments) -> None:
    if len(arguments) != 2:
        check_count("set", arguments, 2, "key, value")
    key, value = arguments
    if type(key) is not bytes or len(key) > MAX_KEY_BYTES:
        check_key(key)
    if type(value) is not bytes or len(value) > MAX_VALUE_BYTES:
        check_value(value)


def check_key_alone(arguments: Arguments) -> None:
    """Check the arguments of DELETE, and of the query GET."""
    check_count("get or delete", arguments, 1, "key")
    check_key(arguments[0])


def check_cas(arguments: Arguments) -> None:
    check_count("cas", arguments, 3, "key, expected, new")
    check_key(arguments[0])
    if arguments[1] is not None:
        check_value(arguments[1])
    check_value(arguments[2])


def check_key(key: object) -> None:
    """Raise `CodecError` unless `key` is bytes of at most `MAX_KEY_BYTES`. The empty key is a key."""
    check_bytes("key", key, MAX_KEY_BYTES)


def check_value(value: object) -> None:
    """Raise `CodecError` unless `value` is bytes of at most `MAX_VALUE_BYTES`."""
    check_bytes("value", value, MAX_VALUE_BYTES)


def check_bytes(name: str, field: object, limit_bytes: int) -> None:
    """Raise `CodecError` unless `field` is bytes of at most `limit_bytes`."""
    if not isinstance(field, bytes):
        raise CodecError(f"{name} must be bytes, not {type(field).__name__}")
    if len(field) > limit_bytes:
        raise CodecError(f"{name} has {len(field)} bytes; the limit is {limit_bytes}")


def check_bounds(start: object, end: object) -> None:
    """Raise `CodecError` unless these can be the bounds of a range. `end` None: to the last key."""
    check_bytes("range start", start, MAX_BOUND_BYTES)
    if end is not None:
        check_bytes("range end", end, MAX_BOUND_BYTES)


def check_integer(name: str, number: object, least: int, most: int = MAX_INTEGER) -> None:
    # bool is an int to isinstance(), and msgpack keeps the two apart: so the exact type.
    if type(number) is not int or not least <= number <= most:
        raise CodecError(f"{name} must be an integer from {least} to {most}")


def check_count(name: str, arguments: Arguments, count: int, expected: str) -> None:
    """Raise `CodecError` unless there are `count` arguments."""
    if len(arguments) != count:
        raise CodecError(f"{name} takes {count} arguments ({expected}), not {len(arguments)}")


# ---- from feature level 2 on: these may never change either -------------------------------------------------------

# Of comparisons or operations in one list of a transaction, and in all its lists together; how deep they are nested.
MAX_LIST = 128
MAX_OPERATIONS = 1024
MAX_NESTING = 8

# What one entry of the log may change: keys, and bytes of them with their records before and after.
MAX_CHANGED_KEYS = 4096
MAX_CHANGED_BYTES = 4 * 1024 * 1024

# What the transactions of one entry may answer, and at how many keys they may look for that.
MAX_ANSWER_BYTES = 4 * 1024 * 1024
MAX_LOOKED_AT_KEYS = 65_536

# A session that keeps more bytes of answers executes no transaction before some are acknowledged.
MAX_KEPT_BYTES = 4 * 1024 * 1024

MIN_SIGNED, MAX_SIGNED = -1 << 63, (1 << 63) - 1
MIN_TTL_MS = 1_000
MAX_TTL_MS = 9_000_000_000_000


class TooMuch(CodecError):
    """A command would change, answer or look at more than one entry of the log may."""


def unknown_level_2_command(op: int) -> CodecError:
    """Return the refusal of an unknown command from feature level 2 on."""
    return CodecError(f"unknown command {op}")
