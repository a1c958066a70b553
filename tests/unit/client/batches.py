"""Splits batches, for fake nodes that handle one command at a time."""

from zraft.client.core.calls.outbox import split_request_id
from zraft.protocol.codec import Op, decode_command, pack_command
from zraft.protocol.kinds import RequestKind


def single_id(request_id):
    """Return the wire id of an unbatched call."""
    wire_id = request_id << 10
    assert split_request_id(wire_id) == (request_id, 1)
    return wire_id


def count_commands(items):
    """The number of transactions and lease commands in these requests, including those in batches."""
    return sum(split_request_id(wire_id)[1] for wire_id, kind, _ in items if kind == RequestKind.COMMAND)


def singles(items):
    """Yield the requests as if each write had been sent alone. The client accepts individual responses too."""
    for wire_id, kind, body in items:
        first_id, count = split_request_id(wire_id)
        if kind != RequestKind.WRITE or count == 1:
            yield wire_id, kind, body
            continue
        session, first, acknowledged, op, (commands,) = decode_command(body)
        assert (op, len(commands)) == (Op.BATCH, count)
        for position, (what, *arguments) in enumerate(commands):
            command = pack_command(session, first + position, acknowledged, what, tuple(arguments))
            yield single_id(first_id + position), kind, command
