"""A log entry cannot be suspended, so the work of its transactions is bounded whether or not they succeed."""

from random import Random

import pytest

from tests.unit.statemachine.driver import User, one
from zraft.protocol.codec import Op, ResultCode, decode_result, pack_batch
from zraft.protocol.txn_schema import Condition, Delete, Field, Put, Read, Transaction, fields_of_transaction
from zraft.statemachine import capacity, fields, txn_executor
from zraft.statemachine.record import make_record

SORTED = Read(b"k", b"l", 1, Field.VERSION)


def with_keys(hundreds, level=3):
    user = User(level)
    for group in range(hundreds):
        user.transact([], tuple(Put(b"k%02d/%d" % (group, number), b"") for number in range(100)))
    return user


@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize(
    ("failing", "code"), [(Put(b"x", b"", 99), ResultCode.LEASE_UNKNOWN), (SORTED, ResultCode.BAD_COMMAND)]
)
def test_rejected_transactions_use_up_the_budget_from_level_3(monkeypatch, level, failing, code):
    monkeypatch.setattr(capacity, "MAX_SCANNED_KEYS", 150)
    monkeypatch.setattr("zraft.statemachine.write_set._FULL_CAPACITY", capacity.Capacity())
    user = with_keys(1, level)
    command = (Op.TRANSACTION, *fields_of_transaction(Transaction((), (SORTED, failing), ())))
    batch = pack_batch(user.session, 2, 1, [command] * 2)
    first, retried = ([decode_result(result)[0] for result in user.raw(batch)[1]] for _ in range(2))
    assert first == [code, code if level == 2 else ResultCode.TOO_MANY_UNANSWERED]
    assert retried == [code, code]


@pytest.mark.slow
@pytest.mark.parametrize("repeated", [Read(b"a", b"b"), Delete(b"k", b"l")])
def test_a_bulk_delete_is_rescanned_only_a_few_times(monkeypatch, repeated):
    monkeypatch.setattr(txn_executor, "MAX_RESCANNED_KEYS", 10_000)
    user = with_keys(50)
    disjoint = [Delete(b"k%02d/" % group, b"k%02d0" % group) for group in range(50)]
    free = (*disjoint, *[Read(*one(b"a"))] * 10)
    code, message, *_ = user.transact([], (*free, *[repeated] * 3))
    assert code == ResultCode.BAD_COMMAND and "delete last" in message
    assert user.machine.key_count == 5000
    assert user.transact([], (*free, *[repeated] * 2))[0] == 0
    assert user.machine.key_count == 0


@pytest.mark.parametrize("operator", fields.OPERATORS)
@pytest.mark.parametrize("field", [Field.VALUE, Field.VERSION])
def test_filters_of_one_kind_take_one_pass_with_the_same_result(field, operator):
    rng = Random(1)
    values = [b"", b"a", b"a" * 20, b"a" * 40, b"b"]
    records = [make_record(b"k", value, 1, 1, at, lease) for at, value in enumerate(values) for lease in (0, 7)]
    for _ in range(50):
        operands = rng.choices(values if field == Field.VALUE else range(5), k=rng.randint(1, 3))
        conditions = [Condition(field, operator, operand) for operand in operands]
        [(kind, distinct)] = fields.grouped(conditions).items()
        expected = [all(fields.satisfies(record, *each) for each in conditions) for record in records]
        assert list(fields.matches_all(records, *kind, distinct)) == expected
