"""Transaction semantics and limits. `test_machine_naive_model` covers combinations with other commands.

Safety rule: all-or-nothing.
"""

import pytest

from tests.unit.statemachine.driver import one
from zraft.protocol.codec import CodecError, Op, Query, ResultCode, decode_result, pack_batch
from zraft.protocol.limits import MAX_CHANGED_KEYS, MAX_VALUE_BYTES
from zraft.protocol.txn_schema import (
    Comparison,
    Delete,
    Field,
    Increment,
    Operator,
    Put,
    Read,
    Transaction,
    fields_of_transaction,
    parse_transaction,
)


def test_branch_is_applied_atomically_in_one_revision(user):
    assert user.transact([], (Put(b"stock", b"1"), Put(b"other", b""))) == (0, 2, True, ((None,), (None,)))
    buy = (Put(b"order", b"alice"), Delete(*one(b"stock"), previous=True))
    in_stock = [Comparison(*one(b"stock"), Field.VALUE, Operator.EQUAL, b"1")]
    result = user.transact(in_stock, buy, (Read(*one(b"stock")),))
    assert result == (0, 3, True, ((None,), (1, ((b"stock", b"1", 2, 2, 1, 0),))))
    assert user.transact(in_stock, buy, (Read(*one(b"stock")),)) == (0, 3, False, (((), 0, False),)), "no new revision"
    assert user.values() == {b"order": b"alice", b"other": b""}
    changes = user.query(Query.CHANGES, 2, b"", None)[1]
    assert changes == ((b"order", b"alice", 3, 3, 1, 0, None), (b"stock", None, 3, 0, 0, 0, None))


def test_count_and_mod_revision_comparisons_detect_a_changed_range(user):
    """The mod revision reveals changed and added keys, and the count reveals deleted ones."""
    user.transact([], (Put(b"a", b"1"), Put(b"b", b"2")))
    same = [
        Comparison(b"", None, Field.MOD_REVISION, Operator.LESS, 3),
        Comparison(b"", None, Field.COUNT, Operator.EQUAL, 2),
    ]
    assert user.transact(same, ())[2]
    user.do(Op.DELETE, b"a")
    assert not user.transact(same, ())[2]


def test_failed_transaction_is_rolled_back_without_affecting_its_batch(user):
    failing = fields_of_transaction(Transaction((), (Put(b"a", b"2"), Delete(b"b", None), Put(b"0", None)), ()))
    batch = [(Op.SET, b"a", b"1"), (Op.SET, b"b", b""), (Op.TRANSACTION, *failing), (Op.DELETE, b"b")]
    _, answers = user.raw(pack_batch(user.session, 1, 0, batch))
    assert list(map(decode_result, answers)) == [(0, 2), (0, 3), (ResultCode.KEY_UNKNOWN, b"0"), (0, True, 4)]
    assert user.values() == {b"a": b"1"}


@pytest.mark.parametrize(
    "operations",
    [
        (Put(b"a", b""), Put(b"a", b"")),
        (Put(b"a", b""), Delete(*one(b"a"))),
        (Delete(b"", None), Put(b"z", b"")),
        (Delete(*one(b"a")), Delete(*one(b"b")), Increment(b"a", 1)),
        (Delete(*one(b"a")), Transaction((), (Put(b"a", b""),), ())),
        (Put(b"a", b""), Transaction((), (), (Put(b"a", b""),))),
        (Transaction((), (Put(b"b", b""),), ()), Delete(b"a", b"c")),
        (Transaction((), (Put(b"b", b""),), ()), Transaction((), (), (Put(b"b", b""),))),
        (Transaction((), (Put(b"b", b""), Put(b"b", b"")), ()),),
    ],
)
def test_no_key_is_put_twice_or_put_and_deleted_in_one_branch(operations):
    for branches in ((operations, ()), ((), operations)):
        with pytest.raises(CodecError, match="put a key twice, or put and delete it"):
            parse_transaction(fields_of_transaction(Transaction((), *branches)))


# ---- limits ------------------------------------------------------------------------------------------------------


def fill(user, count):
    """Create `count` keys named 000000, 000001 and so on."""
    for first in range(0, count, 256):
        sets = [(Op.SET, b"%06d" % number, b"") for number in range(first, min(count, first + 256))]
        user.raw(pack_batch(user.session, user.number + 1, user.number, sets))
        user.number += len(sets)


def test_number_of_keys_changed_by_one_command_is_limited(user):
    fill(user, MAX_CHANGED_KEYS + 1)
    state = user.machine.state_hash, user.machine.revision
    code, text = user.transact([], (Put(b"x", b""), Delete(b"0", b"1")))
    assert (code, text) == (2, "one command changes 4096 keys at most, and 4194304 bytes of keys and values")
    assert user.machine.revision == state[1]
    assert user.transact([], (Delete(b"0", b"%06d" % MAX_CHANGED_KEYS),))[3] == ((MAX_CHANGED_KEYS, ()),)
    assert user.machine.key_count == 1


def test_transaction_can_be_retried_if_its_batch_exhausted_the_budget(user):
    fill(user, MAX_CHANGED_KEYS + 10)
    first, second = (
        (Op.TRANSACTION, *fields_of_transaction(Transaction((), (Delete(start, end),), ())))
        for start, end in ((b"0", b"004000"), (b"004000", b"1"))
    )
    user.number += 2
    _, answers = user.raw(pack_batch(user.session, user.number - 1, user.number - 2, [first, second]))
    assert [decode_result(answer)[0] for answer in answers] == [ResultCode.OK, ResultCode.TOO_MANY_UNANSWERED]
    again = user.command(user.session, user.number, user.number - 1, *second)
    assert again[3] == ((106, ()),)


def test_replaced_records_count_toward_the_byte_limit(user):
    value = bytes(MAX_VALUE_BYTES)
    for key in (b"a", b"b", b"c", b"d"):
        user.do(Op.SET, key, value)
    assert user.transact([], (Delete(b"a", None),))[0] == ResultCode.BAD_COMMAND
    assert user.transact([], (Delete(b"a", b"d"),))[0] == ResultCode.OK


def test_transaction_results_and_cached_results_are_limited_in_size(user):
    value = bytes(MAX_VALUE_BYTES)
    for key in (b"a", b"b", b"c", b"d"):
        user.do(Op.SET, key, value)
    assert user.transact([], (Read(b"", None),)) == (
        ResultCode.BAD_COMMAND,
        "a transaction answers 4194304 bytes at most: its reads need a limit",
    )
    read = fields_of_transaction(Transaction((), (Read(b"", b"d"),), ()))
    unanswered = user.number
    codes = [user.command(user.session, unanswered + step, unanswered, Op.TRANSACTION, *read)[0] for step in (1, 2, 3)]
    assert codes == [ResultCode.OK, ResultCode.OK, ResultCode.TOO_MANY_UNANSWERED]
    assert user.set(user.session, unanswered + 4, b"a", b"", unanswered)[0] == ResultCode.OK
    assert user.command(user.session, unanswered + 3, unanswered + 2, Op.TRANSACTION, *read)[0] == ResultCode.OK


def test_sorted_read_that_exceeds_one_response_is_rejected(user):
    for key in (b"a", b"b"):
        user.do(Op.SET, key, bytes(1_000))
    read = b"", None, None, Field.VERSION
    assert len(user.query(Query.READ, 0, 3_000, *read)[1]) == 2
    code, text = user.query(Query.READ, 0, 1_500, *read)
    assert code == ResultCode.BAD_COMMAND
    assert text == "a read sorted by another field than the key must fit into one answer: it needs a limit"


def test_nesting_depth_and_operation_count_are_limited():
    deep = Transaction((), (), ())
    for _ in range(7):
        deep = Transaction((), (deep,), ())
    parse_transaction(fields_of_transaction(deep))
    with pytest.raises(CodecError, match="nested at most 8 deep"):
        parse_transaction(fields_of_transaction(Transaction((), (deep,), ())))
    with pytest.raises(CodecError, match="at most 128 elements in a list and 1024 in all"):
        parse_transaction(fields_of_transaction(Transaction((), (Delete(b"", None),) * 129, ())))
    full = Transaction((), (Delete(b"", None),) * 128, ())
    with pytest.raises(CodecError, match="1024 in all"):
        parse_transaction(fields_of_transaction(Transaction((), (full,) * 8, ())))
