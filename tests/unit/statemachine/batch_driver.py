"""Compares a state machine that receives batches with one that receives the same commands individually."""

from tests.unit.statemachine.driver import Driver
from zraft.protocol.codec import (
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    Op,
    ResultCode,
    batch_results,
    decode_result,
    pack_batch,
    pack_command,
)


def send(driver, session, first, acknowledged, *commands):
    """Apply a batch and return the decoded result of each command."""
    result = driver.raw(pack_batch(session, first, acknowledged, commands))
    assert result[0] == ResultCode.OK
    return [decode_result(answer) for answer in batch_results(result, len(commands))]


LOG_KEYS = [b"k%d" % number for number in range(6)]
VALUES = [b"", b"x", b"a longer value"]
INVALID_COMMANDS = [
    (Op.SET,), (Op.SET, b"k1"), (Op.SET, "k1", b"x"), (Op.SET, b"k1", None), (Op.SET, b"k1", (b"x", (b"y",))),
    (Op.SET, b"k1", b"x", b"x"), (Op.SET, bytes(MAX_KEY_BYTES + 1), b""), (Op.SET, b"", bytes(MAX_VALUE_BYTES + 1)),
    (Op.DELETE,), (Op.DELETE, 1.5), (Op.DELETE, b"k1", b"x"), (Op.CAS, b"k1", None, None), (Op.CAS, b"k1", True, b""),
]  # fmt: skip


def any_command(rng, invalid_rate):
    if rng.random() < invalid_rate:
        return rng.choice(INVALID_COMMANDS)
    op = rng.choice((Op.SET, Op.SET, Op.DELETE, Op.CAS))
    if op == Op.DELETE:
        return op, rng.choice(LOG_KEYS)
    return op, rng.choice(LOG_KEYS), *([rng.choice([None, *VALUES])] if op == Op.CAS else []), rng.choice(VALUES)


class Pair:
    """Two machines in lockstep: one receives batches, the other the same commands individually.

    The first skips entries before each batch, so that the batch has the index of its last command. Session ids then
    match, and the full states must be equal.
    """

    def __init__(self):
        self.batched, self.single = Driver(), Driver()
        self.codes = set()

    def move(self, step_ms):
        for each in (self.batched, self.single):
            each.time_ms = max(0, each.time_ms + step_ms)
            each.skip()

    def open(self):
        session = self.batched.open()
        assert self.single.open() == session
        return session

    def send(self, session, first, acknowledged, commands):
        expected = [
            self.single.raw(pack_command(session, number, acknowledged, op, tuple(arguments)))
            for number, (op, *arguments) in enumerate(commands, start=first)
        ]
        for _ in commands[1:]:
            self.batched.skip()
        result = self.batched.raw(pack_batch(session, first, acknowledged, commands))
        if result[0] == ResultCode.OK:
            assert [decode_result(answer) for answer in batch_results(result, len(commands))] == expected
        else:
            assert [result] * len(commands) == expected
        self.codes.update(answer[0] for answer in expected)
        self.assert_equal()

    def assert_equal(self):
        one, other = self.batched.machine, self.single.machine
        assert self.batched.keys() == self.single.keys()
        assert one._store.digest_sum == other._store.digest_sum
        assert (one.revision, one.key_count, one.session_count) == (
            other.revision,
            other.key_count,
            other.session_count,
        )
        assert (one.last_applied, one.log_time_ms, one.state_hash) == (
            other.last_applied,
            other.log_time_ms,
            other.state_hash,
        )
