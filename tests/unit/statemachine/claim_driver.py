"""Fills the queue "q" of a state machine, and claims its items."""

from tests.unit.statemachine.driver import User
from zraft.protocol.codec import Op, ResultCode, decode_result, pack_batch
from zraft.protocol.txn_schema import Claim, Transaction, fields_of_transaction

LEASE = 7
CLAIM = Claim(b"q", LEASE)


def with_items(*names, level=5):
    user = User(level)
    user.do(Op.GRANT, LEASE, 60_000)
    for name in names:
        user.do(Op.SET, b"q/items/" + name, name)
    return user


def command(*operations):
    return Op.TRANSACTION, *fields_of_transaction(Transaction((), operations, ()))


def batch(user, *commands):
    first = user.number + 1
    user.number += len(commands)
    _, results = user.raw(pack_batch(user.session, first, first - 1, commands))
    return list(map(decode_result, results))


def value_of(result):
    """Return the value of the item that a transaction has claimed, or None."""
    assert result[0] == ResultCode.OK, result
    (entry,) = result[3][-1]
    return entry and entry[1]


def take(user, *before, claim=CLAIM):
    return value_of(user.do(*command(*before, claim)))
