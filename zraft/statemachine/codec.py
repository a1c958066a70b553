"""Commands, queries and results of the key-value machine, to and from msgpack: the one place that knows their bytes.

Clients encode commands and queries and decode results; the state machine does the opposite. Everything between them
(frontend, log, transport) passes the bytes on unopened.

    command  [session, number, acknowledged, op, *arguments]
    batch    [session, first number, acknowledged, BATCH, [[op, *arguments], ...]]     several commands as one
    query    [query, *arguments]
    result   [code, *values]
    chunk    [kind, *fields]            a piece of a snapshot: `snapshot.py`

What is decoded comes from strangers: sizes are bounded before anything is allocated for them, and whatever does not
fit raises `CodecError` with words that can be handed to the user.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from functools import partial
from operator import itemgetter
from struct import Struct
from typing import Any

import msgpack

from zraft.enums import direct_members
from zraft.levels import HIGHEST_LEVEL, LEVEL_2
from zraft.statemachine.command_schema import BATCHED, check_arguments
from zraft.statemachine.command_schema import Op as Op
from zraft.statemachine.limits import (
    MAX_BATCH_COMMANDS,
    MAX_INTEGER,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    check_count,
    check_integer,
)
from zraft.statemachine.limits import Arguments as Arguments
from zraft.statemachine.limits import CodecError as CodecError
from zraft.statemachine.query_schema import Query as Query
from zraft.statemachine.query_schema import parse_query

# Limits of a piece of a snapshot. With this many rows it takes about half a millisecond to make one.
MAX_CHUNK_ROWS = 256
MAX_CHUNK_BYTES = 8 * 1024 * 1024

Packer = msgpack.Packer  # one for each value: it must not be shared by threads
# No request has maps, and no array is longer than a batch: without these limits a few bytes of nested array headers
# would have msgpack allocate gigabytes.
unpack_fields = partial(msgpack.unpackb, use_list=False, max_array_len=MAX_BATCH_COMMANDS, max_map_len=0, max_ext_len=0)

Command = tuple[Any, ...]
"""A command in a batch: (op, \\*arguments)."""

Entry = tuple[bytes, bytes, int, int, int]
"""A key as results carry it: (key, value, create_revision, mod_revision, version)."""


@direct_members
class ResultCode(IntEnum):
    """How a command or query ended. Only OK means that it took effect now or, for a retry, when it was first applied.

    - OK: followed by the values of the operation.
    - SESSION_UNKNOWN: the session expired, was closed, or never existed; this copy had no effect.
    - BAD_COMMAND: followed by a text; the command or query is wrong in itself and had no effect.
    - ALREADY_ANSWERED: the client had said that it has this answer, so the answer was forgotten.
    - TOO_MANY_UNANSWERED: the session keeps as many answers as it may, or others in the same batch did as much as one
      entry may; acknowledge some, then retry. No effect.
    - FORGOTTEN: the changes or keys of so old a revision are not remembered any more; followed by the oldest revision
      that can be read, and after which all changes are remembered.
    - FUTURE: there is no such revision yet; followed by the newest.
    - LEASE_UNKNOWN: a lease has expired, was revoked, or never existed; followed by its id. No effect.
    - LEASE_EXISTS: the id of a new lease is taken; followed by it. No effect.
    - KEY_UNKNOWN: a put that keeps the value or the lease of a key that is absent; followed by the key. No effect.
    """

    OK = 0
    SESSION_UNKNOWN = 1
    BAD_COMMAND = 2
    ALREADY_ANSWERED = 3
    TOO_MANY_UNANSWERED = 4
    FORGOTTEN = 5
    FUTURE = 6
    LEASE_UNKNOWN = 7
    LEASE_EXISTS = 8
    KEY_UNKNOWN = 9


class Refused(Exception):
    """A command that has no effect. `code` and `value`: its result."""

    def __init__(self, code: ResultCode, value: int | bytes) -> None:
        super().__init__(code, value)
        self.code, self.value = code, value


# Looking an enum's member up costs more than the comparison; these are on the hot path.
_OPEN_SESSION, _SET, _BATCH = int(Op.OPEN_SESSION), int(Op.SET), int(Op.BATCH)
_first = itemgetter(0)


# ---- commands ----------------------------------------------------------------------------------------------------


def encode_command(session: int, number: int, acknowledged: int, op: int, *arguments: Any) -> bytes:
    """One command as log entries carry it.

    `session`: id of the client's session (0 only for OPEN_SESSION); `number`: 1, 2, 3.. within the session;
    `acknowledged`: the client has its answers to all numbers up to and including this one.
    Raises `CodecError` if a field or an argument is out of its limits.
    """
    op = int(op)
    check_envelope(session, number, acknowledged, op)
    check_arguments(op, arguments)
    return pack_command(session, number, acknowledged, op, arguments)


def pack_command(session: int, number: int, acknowledged: int, op: int, arguments: Arguments) -> bytes:
    """Encode a command that has been checked, as `encode_command` does."""
    packed: bytes = Packer().pack((session, number, acknowledged, op, *arguments))
    return packed


def pack_batch(session: int, first: int, acknowledged: int, commands: Sequence[Command]) -> bytes:
    r"""Encode 1 to `MAX_BATCH_COMMANDS` commands as one, each (op, \*arguments). They have been checked, and have the
    numbers from `first` on."""
    packed: bytes = Packer().pack((session, first, acknowledged, _BATCH, commands))
    return packed


def decode_command(data: bytes, level: int = HIGHEST_LEVEL) -> tuple[int, int, int, int, Arguments]:
    """Return (session, number, acknowledged, op, arguments). `level`: the feature level at which it is executed.

    Only the envelope is checked, and raises `CodecError`. `op` may be unknown, and `check_arguments` checks the
    arguments: such a command still belongs to a session, which keeps its answer. The one argument of a BATCH is a tuple
    of commands, whose arguments are not checked either."""
    fields = _unpack_request(data, "command")
    if len(fields) < 4:
        raise CodecError(f"a command has at least 4 fields (session, number, acknowledged, op), not {len(fields)}")
    session, number, acknowledged, op = fields[:4]
    # Once more what `check_envelope` says, in one expression: nearly all commands are right, and this is done for each.
    if not (
        type(session) is type(number) is type(acknowledged) is type(op) is int
        and session >= 0
        and 0 <= acknowledged < number
        and op != _OPEN_SESSION
    ):
        check_envelope(session, number, acknowledged, op)
    if op == _BATCH:
        _check_batch(number, fields[4:], level)
    return session, number, acknowledged, op, fields[4:]


def _check_batch(first: int, arguments: Arguments, level: int) -> None:
    """Raise `CodecError` unless this is a batch, its commands' arguments aside."""
    check_count("a batch", arguments, 1, "[command, ...]")
    commands = arguments[0]
    if type(commands) is not tuple or set(map(type, commands)) != {tuple} or () in commands:
        raise CodecError("a batch takes an array of commands, each an array that begins with what it does")
    # In C, because there are many. Types first: in a set 3.0 equals 3, and a map cannot be looked up in one.
    if set(map(type, map(_first, commands))) != {int} or not BATCHED[level].issuperset(map(_first, commands)):
        others = " alone" if level < LEVEL_2 else ", and commands of later versions but for those of sessions"
        raise CodecError(f"a batch takes SET, DELETE and CAS{others}")
    if first + len(commands) - 1 > MAX_INTEGER:
        raise CodecError(f"numbers must be at most {MAX_INTEGER}")


def columns_of_sets(commands: Sequence[Command]) -> tuple[Sequence[bytes], Sequence[bytes]] | None:
    """Return (keys, values) of a batch that has only correct SETs, as nearly all have; None: it has something else."""
    if set(map(len, commands)) != {3}:
        return None
    ops, keys, values = zip(*commands, strict=True)
    if (
        set(ops) == {_SET}
        and set(map(type, keys)) == set(map(type, values)) == {bytes}
        and max(map(len, keys)) <= MAX_KEY_BYTES
        and max(map(len, values)) <= MAX_VALUE_BYTES
    ):
        return keys, values
    return None


def check_envelope(session: Any, number: Any, acknowledged: Any, op: Any) -> None:
    """Raise `CodecError` unless the four fields that every command has are integers that fit each other."""
    check_integer("session", session, 0)
    check_integer("number", number, 0)
    check_integer("acknowledged", acknowledged, 0)
    if type(op) is not int:
        raise CodecError("op must be an integer")
    if number <= acknowledged or op == _OPEN_SESSION:
        if op != _OPEN_SESSION:
            raise CodecError(f"number must be above acknowledged, not {number} with {acknowledged} acknowledged")
        if session or number or acknowledged:
            raise CodecError("opening a session takes session 0, number 0 and acknowledged 0")


# ---- queries -----------------------------------------------------------------------------------------------------


def encode_query(query: int, *arguments: Any) -> bytes:
    """One query, with the arguments that `zraft.statemachine.query_schema` lists. Raises `CodecError`."""
    query = int(query)
    parse_query(query, arguments)
    packed: bytes = Packer().pack((query, *arguments))
    return packed


def decode_query(data: bytes) -> tuple[int, Arguments]:
    """Return (query, arguments), as `parse_query` gives them. Raises `CodecError`."""
    fields = _unpack_request(data, "query")
    if not fields or type(fields[0]) is not int:
        raise CodecError("a query begins with an integer that says what it reads")
    return fields[0], parse_query(fields[0], fields[1:])


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the `end` of the range from `prefix` that holds exactly the keys with this prefix; None: up to the last
    key."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


# ---- results -----------------------------------------------------------------------------------------------------


def encode_result(code: int, *values: object) -> bytes:
    """Encode the answer to one command or query."""
    packed: bytes = Packer().pack((code, *values))
    return packed


_SMALL_REVISION, _LARGE_REVISION = 1 << 16, 1 << 32
_REVISION = Struct(">HBI")
_REVISION_HEAD = (0x9200, 0xCE)  # [0, unsigned integer of 32 bits]
_WIDE_REVISION = Struct(">HBQ")  # a restored cluster has no others
_WIDE_REVISION_HEAD = (0x9200, 0xCF)


def encode_revision(revision: int) -> bytes:
    """Encode the answer to a set, as `encode_result(OK, revision)` does."""
    if _SMALL_REVISION <= revision < _LARGE_REVISION:
        return _REVISION.pack(*_REVISION_HEAD, revision)  # quicker than a `Packer` for a single number
    return encode_result(ResultCode.OK, revision)


def encode_revisions(first: int, count: int) -> list[bytes]:
    """Encode the answers to `count` sets, with the revisions from `first` on."""
    if _SMALL_REVISION <= first < _LARGE_REVISION - count:
        pack, (head, kind) = _REVISION.pack, _REVISION_HEAD
    elif first >= _LARGE_REVISION:
        pack, (head, kind) = _WIDE_REVISION.pack, _WIDE_REVISION_HEAD
    else:
        return [encode_result(ResultCode.OK, revision) for revision in range(first, first + count)]
    # Encoded without msgpack, because there are many.
    return [pack(head, kind, revision) for revision in range(first, first + count)]


def decode_revisions(results: Sequence[bytes]) -> Sequence[int]:
    """Return the revisions, if all results are as `encode_revisions` makes them above 65,535. Otherwise return none:
    then `decode_result` is needed."""
    sizes = set(map(len, results))
    if sizes == {_REVISION.size}:
        layout, (head, kind) = _REVISION, _REVISION_HEAD
    elif sizes == {_WIDE_REVISION.size}:
        layout, (head, kind) = _WIDE_REVISION, _WIDE_REVISION_HEAD
    else:
        return ()
    heads, kinds, revisions = zip(*layout.iter_unpack(b"".join(results)), strict=True)
    return revisions if (set(heads), set(kinds)) == ({head}, {kind}) else ()


def batch_results(result: tuple[Any, ...], count: int) -> Sequence[bytes]:
    """Return the results of the `count` commands of a batch from the batch's own result, which is OK. Raises
    `CodecError`."""
    if len(result) < 2 or type(result[1]) is not tuple or len(result[1]) != count:
        raise CodecError(f"not the results of {count} commands")
    if set(map(type, result[1])) != {bytes}:
        raise CodecError("a result that is no bytes")
    return result[1]


def decode_result(data: bytes) -> tuple[Any, ...]:
    """Return (code, \\*values); arrays within come as tuples, so an entry is an `Entry`. Raises `CodecError`.

    A code that is not in `ResultCode` is handed on: it is one of a newer version.
    """
    try:
        fields = msgpack.unpackb(data, use_list=False, max_map_len=0, max_ext_len=0)
    except Exception as error:  # msgpack has no common base for what damaged bytes raise
        raise CodecError(f"not a result: {_reason(error)}") from error
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        raise CodecError("not a result: expected an array that begins with an integer code")
    return fields


# ---- pieces of a snapshot ----------------------------------------------------------------------------------------


def encode_chunk(kind: int, *fields: object) -> bytes:
    """Encode one piece of a snapshot. Equal fields give equal bytes."""
    packed: bytes = msgpack.packb((kind, *fields))
    return packed


def decode_chunk(data: bytes) -> tuple[Any, ...]:
    """Return (kind, \\*fields), the fields unchecked; arrays within come as tuples. Raises `CodecError`."""
    if len(data) > MAX_CHUNK_BYTES:
        raise CodecError(f"{len(data)} bytes; the limit is {MAX_CHUNK_BYTES}")
    try:
        fields = msgpack.unpackb(data, use_list=False, max_array_len=MAX_CHUNK_ROWS, max_map_len=0, max_ext_len=0)
    except Exception as error:  # msgpack has no common base for what damaged bytes raise
        raise CodecError(_reason(error)) from error
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        raise CodecError("expected an array that begins with an integer")
    return fields


def _unpack_request(data: bytes, what: str) -> tuple[Any, ...]:
    try:
        fields = unpack_fields(data)
    except MemoryError:
        raise  # a problem of this node: on others the same bytes are accepted
    except Exception as error:  # msgpack has no common base for what damaged bytes raise
        raise CodecError(f"not a {what}: {_reason(error)}") from error
    if type(fields) is not tuple:
        raise CodecError(f"not a {what}: expected an array, not {type(fields).__name__}")
    return fields


def _reason(error: Exception) -> str:
    return str(error) or type(error).__name__
