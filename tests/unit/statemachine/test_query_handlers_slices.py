"""A suspended query sees one revision, and cached range bounds never change a result."""

from random import Random

import pytest

from tests.sampling import sampled
from tests.unit.statemachine.driver import User
from zraft.flow.costs import BYTES_PER_UNIT
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_query, pack_batch
from zraft.protocol.txn_schema import Comparison, Delete, Field, Operator, Put, Read, Transaction, fields_of_transaction
from zraft.protocol.wire.values import Packer
from zraft.statemachine import query_handlers, range_bounds, view
from zraft.statemachine.work import finish

KEYS = [b"%02d" % number for number in range(24)]
NUMBERS = [Field.CREATE_REVISION, Field.MOD_REVISION, Field.VERSION, Field.LEASE]


def bounds(rng):
    key = rng.choice(KEYS)
    return rng.choice([(b"", None), (b"", None), (b"05", b"09"), (key, rng.choice(KEYS)), (key, key + b"\0")])


def condition(rng, revision):
    if rng.random() < 0.2:
        return Field.VALUE, rng.randint(1, 4), b"v" * rng.randrange(14)
    return rng.choice(NUMBERS), rng.randint(1, 4), rng.choice([0, 1, 3, revision, revision + rng.randint(-30, 3)])


def read(rng, revision):
    conditions = tuple(condition(rng, revision) for _ in range(rng.choice([0, 0, 1, 2])))
    options = rng.choice([None, 0, 1, 5]), rng.choice([0, 0, *NUMBERS]), rng.random() < 0.5, rng.random() < 0.3
    return Read(*bounds(rng), *options, conditions)


def read_only(rng, revision, depth=1):
    comparisons = tuple(Comparison(*bounds(rng), *condition(rng, revision)) for _ in range(rng.randrange(3)))
    nested = [read_only(rng, revision, depth - 1)] if depth else []
    return Transaction(comparisons, (read(rng, revision), *nested), (*nested, read(rng, revision)))


def write(rng):
    first, value = rng.randrange(len(KEYS) - 3), b"v" * rng.randrange(14)
    puts = tuple(Put(key, value, rng.choice([0, 1])) for key in rng.sample(KEYS, 3))
    operations = rng.choice([puts, (Delete(KEYS[first], KEYS[first + 3]),)])
    transaction = (Op.TRANSACTION, *fields_of_transaction(Transaction((), operations, ())))
    lease = rng.choice([(Op.GRANT, rng.randint(1, 9), 9_000), (Op.REVOKE, rng.randint(1, 9))])
    return rng.choice([(Op.SET, KEYS[first], value), (Op.SET, KEYS[first + 3], value), transaction, transaction, lease])


def batch(user, commands):
    user.number += len(commands)
    return user.raw(pack_batch(user.session, user.number - len(commands) + 1, user.number - len(commands), commands))


@pytest.mark.slow
@pytest.mark.parametrize("level", sampled([2, 3], every=2))
@pytest.mark.parametrize("step", sampled([1, 3], [3]))
def test_writes_and_compaction_between_steps_do_not_change_the_result(level, step):
    rng, user, suspensions = Random(level * 10 + step), User(level), 0
    machine = user.machine
    for _ in range(200):
        batch(user, [write(rng) for _ in range(4)])
        revision = machine.revision
        queries = [
            (Query.READ, 0, 500, *read(rng, revision)),
            (Query.READ, max(0, revision - rng.randrange(9)), 5_000, *read(rng, revision)),
            (Query.RANGE, *bounds(rng), 20, 5_000),
            (Query.TRANSACTION, *fields_of_transaction(read_only(rng, revision))),
            rng.choice([(Query.LEASE, 1), (Query.LEASES, None, 3)]),
        ]
        query = encode_query(*rng.choice(queries))
        expected, work = machine.query(query), machine.start_query(query, step=step)
        with pytest.raises(StopIteration) as stop:
            while True:
                next(work)
                suspensions += 1
                if rng.random() < 0.2:
                    batch(user, [write(rng) if rng.random() < 0.9 else (Op.FORGET, machine.revision)])
        assert decode_result(stop.value.value) == decode_result(expected)
    assert suspensions > 500 and not machine._store.observers


@pytest.mark.parametrize("step", [1, 4, 1024])
def test_a_page_that_is_read_at_once_equals_that_of_a_pinned_view(monkeypatch, step):
    def never_at_once(*_):
        yield 0

    rng, user = Random(step), User()
    for _ in range(300):
        user.do(*write(rng))
        plain = Read(*bounds(rng), rng.choice([None, 0, 1, 3, 4, 5]), keys_only=rng.random() < 0.3)
        revision = rng.choice([0, user.machine.revision, max(0, user.machine.revision - 1)])
        query = encode_query(Query.READ, revision, rng.choice([1, 250, 5_000]), *plain)
        with monkeypatch.context() as patch:
            patch.setattr(query_handlers, "read_at_once", never_at_once)
            expected = user.machine.query(query)
        assert finish(user.machine.start_query(query, step=step)) == expected


@pytest.mark.slow
def test_a_read_only_transaction_has_the_same_result_as_a_query_and_as_a_command():
    rng, user = Random(1), User()
    for _ in range(200):
        user.do(*write(rng))
        fields = fields_of_transaction(read_only(rng, user.machine.revision))
        assert user.query(Query.TRANSACTION, *fields) == user.do(Op.TRANSACTION, *fields)


def test_a_query_cannot_write():
    user = User()
    fields = fields_of_transaction(Transaction((), (), (Transaction((), (Put(b"k", b"v"),), ()),)))
    code, text = decode_result(user.machine.query(Packer().pack((Query.TRANSACTION, *fields))))
    assert code == ResultCode.BAD_COMMAND and "as a command" in text


@pytest.mark.parametrize("batches", sampled([60, 600], [60]))
def test_cached_bounds_give_the_results_of_a_scan(monkeypatch, batches):
    def results(min_keys):
        monkeypatch.setattr(range_bounds, "MIN_KEYS", min_keys)
        rng, user, found = Random(2), User(), []
        for _ in range(batches):
            compared = [Comparison(*bounds(rng), *condition(rng, user.machine.revision)) for _ in range(6)]
            commands = [(Op.TRANSACTION, (each,), (), ()) for each in compared] + [write(rng), write(rng)]
            rng.shuffle(commands)
            found.append(batch(user, commands))
        assert bool(user.machine._store.bounds.cached) == (min_keys == 1)
        return found, user.machine.state_hash

    monkeypatch.setattr(range_bounds, "MAX_CHANGED_KEYS", 20)
    assert results(1) == results(1_000)


def costs_of_steps(*query):
    """Return the units that a query reports for each step of 16 keys, in a store with 200 keys."""
    user = User()
    batch(user, [(Op.SET, b"%03d" % number, b"v") for number in range(200)])
    return list(user.machine.start_query(encode_query(*query), step=16))


def test_a_comparison_with_a_long_value_takes_fewer_keys_in_each_step():
    def costliest_step(value):
        unequal = Comparison(b"", None, Field.VALUE, Operator.UNEQUAL, value)
        return max(costs_of_steps(Query.TRANSACTION, *fields_of_transaction(Transaction((unequal,), (), ()))))

    assert costliest_step(b"x" * 6 * BYTES_PER_UNIT) <= costliest_step(b"x")


def test_a_sorted_read_is_charged_for_merging_its_rows():
    def cost(order):
        return sum(costs_of_steps(Query.READ, 0, 50_000, *Read(b"", None, 16, order)))

    with pytest.MonkeyPatch.context() as patch:
        before = cost(Field.VERSION) - cost(0)
        patch.setattr(view, "ROW_UNITS", view.ROW_UNITS + 1)
        assert cost(Field.VERSION) - cost(0) >= before + 16
