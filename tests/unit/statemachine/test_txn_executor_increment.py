"""The increment operation of feature level 4."""

from random import Random

import msgpack
import pytest

from tests.unit.statemachine.driver import User, chunks_of, one, restored
from zraft.flow.costs import estimate
from zraft.messages import Entry, EntryKind
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, pack_batch, pack_command
from zraft.protocol.limits import MAX_SIGNED, MIN_SIGNED
from zraft.protocol.permissions import Permissions
from zraft.protocol.rejections import Reason, classify
from zraft.protocol.txn_schema import Comparison, Delete, Field, Increment, Operation, Operator, Put
from zraft.raft import Address, Membership
from zraft.sim.checks.reference import Reference

PUT, DELETE, INCREMENT = map(int, (Operation.PUT, Operation.DELETE, Operation.INCREMENT))
MALFORMED = [b"", b"x", b" 1", b"1\n", b"+1", b"01", b"-0", b"-", b"1_0", b"1.0", "\u0661".encode(), b"9" * 5000]
MALFORMED += [b"%d" % (MAX_SIGNED + 1), b"%d" % (MIN_SIGNED - 1)]


@pytest.fixture
def user():
    return User(level=4)


def command(*fields):
    return Op.TRANSACTION, (), ((INCREMENT, *fields),), ()


def send(user, *fields):
    """Like `User.do`, without the checks of the client."""
    user.number += 1
    return user.raw(pack_command(user.session, user.number, 0, fields[0], fields[1:]))


def test_a_missing_key_counts_from_zero(user):
    assert [user.do(*command(b"n", amount))[3] for amount in (5, -7, 0)] == [((5,),), ((-2,),), ((-2,),)]
    assert user.get(b"n") == (b"n", b"-2", 1, 3, 3)


@pytest.mark.parametrize("value", MALFORMED, ids=lambda value: repr(value[:24]))
def test_any_other_form_of_a_value_is_rejected(user, value):
    user.do(Op.SET, b"n", value)
    text = "not a 64-bit decimal integer: the value of 'n'; set it to one, such as 0, or delete it"
    assert user.do(*command(b"n", 1)) == (ResultCode.BAD_COMMAND, text)
    assert (user.values(), classify(text)) == ({b"n": value}, Reason.NOT_AN_INTEGER)


@pytest.mark.parametrize(("limit", "step"), [(MAX_SIGNED, 1), (MIN_SIGNED, -1)])
def test_an_overflow_rejects_the_whole_transaction(user, limit, step):
    assert user.do(*command(b"n", limit))[3] == ((limit,),)
    text = f"integer overflow: 'n' holds {limit}, and adding {step} would exceed 64 bits"
    assert user.transact([], (Put(b"a", b""), Increment(b"n", step))) == (ResultCode.BAD_COMMAND, text)
    assert (user.values(), classify(text)) == ({b"n": b"%d" % limit}, Reason.NOT_AN_INTEGER)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ((b"n",), "an increment is [5, key, amount]"),
        ((b"n", True), "an increment is [5, key, amount]"),
        ((b"n", 2**63), f"amount must be an integer from {MIN_SIGNED} to {MAX_SIGNED}"),
        ((bytes(4097), 1), "key has 4097 bytes; the limit is 4096"),
    ],
)
def test_invalid_arguments(user, fields, text):
    assert send(user, *command(*fields)) == (ResultCode.BAD_COMMAND, text)


@pytest.mark.parametrize("other", [(PUT, b"n", b"1"), (DELETE, b"", None), (INCREMENT, b"n", 1)])
def test_a_transaction_writes_a_key_once(user, other):
    _, text = send(user, Op.TRANSACTION, (), (other, (INCREMENT, b"n", 1)), ())
    assert classify(text) is Reason.DUPLICATE_KEY


def test_it_is_not_a_query(user):
    result = decode_result(user.machine.query(msgpack.packb([Query.TRANSACTION, *command(b"n", 1)[1:]])))
    assert (result[0], user.values()) == (ResultCode.BAD_COMMAND, {})


@pytest.mark.parametrize("level", [2, 3])
def test_below_level_4_it_is_rejected_without_the_rest_of_its_batch(level):
    user = User(level)
    _, results = user.raw(pack_batch(user.session, 1, 0, [command(b"n", 1), (Op.SET, b"a", b"v")]))
    assert decode_result(results[0])[1] == "unknown operation 5 in a transaction"
    assert user.values() == {b"a": b"v"}


def test_a_retry_adds_nothing_even_after_a_snapshot(user):
    first = user.do(*command(b"n", 1))
    user.machine = restored(chunks_of(user.machine))
    assert user.command(user.session, 1, 0, *command(b"n", 1)) == first
    assert user.values() == {b"n": b"1"}


@pytest.mark.parametrize("auto_revoke", [False, True])
def test_the_key_keeps_its_lease(user, auto_revoke):
    user.do(Op.GRANT, 7, 1000, auto_revoke)
    user.transact([], (Put(b"n", b"1", 7),))
    user.time_ms += 999
    user.do(*command(b"n", 1))
    assert user.values() == {b"n": b"2"}
    user.time_ms += 1
    user.skip()
    assert user.values() == {}


def test_a_key_that_waits_for_its_expiry_is_incremented_and_then_deleted(user):
    for lease in range(1, 101):
        user.do(Op.GRANT, lease, 1000)
    user.transact([], (Put(b"n", b"1", 100),))
    user.time_ms += 1000
    assert user.do(*command(b"n", 1))[3] == ((2,),)
    user.skip()
    assert user.values() == {}


def test_a_key_that_has_expired_counts_from_zero(user):
    user.do(Op.GRANT, 7, 1000)
    user.transact([], (Put(b"n", b"41", 7),))
    user.time_ms += 1000
    assert user.do(*command(b"n", 1))[3] == ((1,),)


def test_a_full_store_rejects_only_an_increment_that_needs_space(user):
    user.do(*command(b"n", 8))
    user.machine.set_quota(user.machine.store_bytes)
    assert user.do(*command(b"n", 1))[3] == ((9,),)
    for key in (b"n", b"new"):
        assert classify(user.do(*command(key, 1))[1]) is Reason.QUOTA_EXCEEDED
    assert user.values() == {b"n": b"9"}


def test_it_is_scheduled_as_cheaply_as_a_put():
    put = Op.TRANSACTION, (), ((PUT, b"n", b""),), ()
    assert len({estimate(pack_batch(1, 1, 0, [each])).cost // 10 for each in (put, command(b"n", 1))}) == 1


def random_transaction(rng):
    key = rng.choice([b"app/a", b"app/b", b"cfg/a"])
    value = rng.choice([b"0", b"-5", b"%d" % MAX_SIGNED, rng.choice(MALFORMED)])
    increment = (INCREMENT, *Increment(key, rng.choice([1, 1, -3, MIN_SIGNED])))
    operation = rng.choice([increment] * 3 + [(PUT, key, value), (DELETE, *Delete(*one(key)))])
    fence = Comparison(*one(b"app/a"), Field.VERSION, Operator.GREATER, 0)
    return Op.TRANSACTION, (fence,) * (rng.random() < 0.2), (operation,), ()


@pytest.mark.parametrize("level", [3, 4])
def test_the_machine_agrees_with_the_reference_model(level):
    rng, user, reference = Random(level), User(level), Reference()
    headers = [b"", Permissions("app", (b"app/",), (b"cfg/",)).header]
    sessions = [user.session, user.raw(headers[1] + user.entries[-1][1])[1]]
    for number in range(1, 900, 3):
        client = number % 2
        user.raw(headers[client] + pack_batch(sessions[client], number, 0, [random_transaction(rng) for _ in "abc"]))
    reference.take(1, Entry(1, 0, EntryKind.CONFIG, Membership(1, {"n1": Address("", "")}, level=level).encode()))
    for index, (_, data) in enumerate(user.entries[1:], start=2):
        reference.take(index, Entry(1, 0, EntryKind.COMMAND, data))
    values = {change.key: change.value for change in reference.changes}
    assert user.values() == {key: value for key, value in values.items() if value is not None}
    assert user.machine.revision == reference.revision_at[-1]
