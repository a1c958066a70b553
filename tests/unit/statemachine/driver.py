"""Drives a state machine like the applier does, one entry at a time at consecutive indexes."""

from zraft.protocol.codec import Op, Query, decode_result, encode_command, encode_query
from zraft.protocol.txn_schema import Transaction, fields_of_transaction
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import StateDecoder
from zraft.statemachine.work import finish


def drain(frozen, max_bytes=64 * 1024):
    return list(iter(lambda: frozen.next_chunk(max_bytes), None))


def chunks_of(machine, max_bytes=64 * 1024):
    return drain(machine.freeze(), max_bytes)


def resumed(machine, since, start, end, details=None):
    """Return the first result of a watch, which may start in dropped history."""
    return finish(machine.watch_changes(3, since, start, end, details))


def restored(chunks):
    """Return the machine restored from these snapshot chunks."""
    decoder = StateDecoder()
    for chunk in chunks:
        decoder.feed(chunk)
    return decoder.finish()


class Driver:
    """A state machine and its log of commands and feature level entries. New entries are stamped with `time_ms`."""

    def __init__(self, level=1):
        self.machine = StateMachine()
        self.time_ms = 1_000
        self.entries = []
        if level > 1:
            self.skip(level)

    def raw(self, data):
        self.entries.append((self.time_ms, data))
        return decode_result(self.machine.apply(self.machine.last_applied + 1, self.time_ms, data))

    def skip(self, level=1):
        self.entries.append((self.time_ms, level))
        self.machine.skip(self.machine.last_applied + 1, self.time_ms, level)

    def open(self):
        code, session_id = self.raw(encode_command(0, 0, 0, Op.OPEN_SESSION))
        assert code == 0
        assert session_id == self.machine.last_applied
        return int(session_id)

    def command(self, session, number, acknowledged, op, *arguments):
        return self.raw(encode_command(session, number, acknowledged, op, *arguments))

    def set(self, session, number, key, value, acknowledged=0):
        return self.command(session, number, acknowledged, Op.SET, key, value)

    def get(self, key):
        code, entry, _ = decode_result(self.machine.query(encode_query(Query.GET, key)))
        assert code == 0
        return entry

    def keys(self):
        code, entries, more, _ = decode_result(self.machine.query(encode_query(Query.RANGE, b"", None, 1000, 1 << 20)))
        assert (code, more) == (0, False)
        return list(entries)

    def replayed(self):
        """Return a new machine that has applied the same log."""
        machine = StateMachine()
        for index, (time_ms, data) in enumerate(self.entries, start=1):
            if isinstance(data, int):
                machine.skip(index, time_ms, data)
            else:
                machine.apply(index, time_ms, data)
        return machine


class User(Driver):
    """A driver with one session, which acknowledges each result with the next command."""

    def __init__(self, level=2):
        super().__init__(level)
        self.session, self.number = self.open(), 0

    def do(self, op, *arguments):
        self.number += 1
        return self.command(self.session, self.number, self.number - 1, op, *arguments)

    def transact(self, comparisons, then, otherwise=()):
        transaction = Transaction(tuple(comparisons), then, otherwise)
        return self.do(Op.TRANSACTION, *fields_of_transaction(transaction))

    def query(self, query, *arguments):
        return decode_result(self.machine.query(encode_query(query, *arguments)))

    def values(self):
        return {entry[0]: entry[1] for entry in self.query(Query.READ, 0, 1 << 20, b"", None)[1]}


def one(key):
    return key, key + b"\0"
