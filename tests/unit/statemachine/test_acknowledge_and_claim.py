"""The shortcut that acknowledges a job and claims the next has the same results and state as the general path."""

from random import Random

import pytest

from tests.unit.statemachine.claim_driver import LEASE, take, with_items
from tests.unit.statemachine.driver import User
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, pack_batch
from zraft.protocol.key_layout import claimed_item
from zraft.protocol.permissions import Permissions
from zraft.protocol.quotas import encode_quota_entry
from zraft.protocol.txn_schema import fields_of_acknowledge_and_claim
from zraft.statemachine import capacity, machine, quota, write_set
from zraft.statemachine.acknowledge_and_claim import as_acknowledge_and_claim

LEASES = [1, 2, 3]


@pytest.fixture
def recognized(monkeypatch):
    """A list that grows with each transaction that takes the shortcut."""
    found = []

    def recognize(writes, arguments):
        if parts := as_acknowledge_and_claim(writes, arguments):
            found.append(parts)
        return parts

    monkeypatch.setattr(machine, "as_acknowledge_and_claim", recognize)
    return found


def transactions(user):
    """For each claim, return the arguments of the transaction that acknowledges its job and claims the next."""
    rows = user.query(Query.READ, 0, 1 << 20, b"q/claims/", b"q/claims0")[1]
    return [
        fields_of_acknowledge_and_claim(b"q", claimed_item(key), key, created, lease)
        for key, _, created, _, _, lease in rows
    ]


def variants(value):
    """Yield copies with one difference. Some of them are equal to the original in Python."""
    if type(value) is tuple:
        yield from [(*value, None), value[1:] or (0,), None]
        for at, part in enumerate(value):
            yield from ((*value[:at], each, *value[at + 1 :]) for each in variants(part))
    elif type(value) is bytes:
        yield from [value + b"\0", value.decode(), None]
    else:
        yield from [0, True, b"q/items/b"] if not value else [float(value), value + 1, True, None]


def outcome(arguments, header=b""):
    user = with_items(b"a", b"b")
    take(user)
    session = user.raw(header + user.entries[-5][1])[1] if header else user.session
    result = user.raw(header + pack_batch(session, 100, 0, [(Op.TRANSACTION, *arguments)]))
    return decode_result(result[1][0]), user.machine.state_hash


@pytest.mark.slow
def test_only_the_exact_form_takes_the_shortcut(recognized, monkeypatch):
    user = with_items(b"a", b"b")
    take(user)
    (exact,) = transactions(user)
    forms = [exact, *filter(None, variants(exact))]
    outcomes = list(map(outcome, forms))
    assert recognized[0] == (b"q", b"q/items/a", b"q/claims/a", LEASE) and len(recognized) == 1
    monkeypatch.setattr(machine, "as_acknowledge_and_claim", lambda writes, arguments: None)
    assert outcomes == list(map(outcome, forms))


def test_acknowledge_and_claim_needs_permission():
    user = with_items(b"a", b"b")
    take(user)
    result, _ = outcome(*transactions(user), Permissions("app", (b"app/",), ()).header)
    assert result[0] == ResultCode.BAD_COMMAND and "denied" in result[1]


def test_acknowledge_and_claim_needs_level_5():
    user = with_items(b"a", b"b", level=4)
    user.do(Op.TRANSACTION, (), ((1, b"q/claims/a", b"", LEASE, False),), ())
    assert user.do(Op.TRANSACTION, *transactions(user)[0])[1] == "unknown operation 6 in a transaction"


@pytest.mark.parametrize("scope", ["store", "prefix"])
def test_a_full_reserve_rejects_the_transaction_if_the_next_claim_is_larger(recognized, monkeypatch, scope):
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", 0)
    monkeypatch.setattr(quota, "MIN_PREFIX_RESERVE_BYTES", 0)
    user = with_items(b"a", b"b" * 2000)
    take(user)
    if scope == "store":
        user.machine.set_quota(1)
    else:
        user.raw(encode_quota_entry(b"q/", 1))
    before = user.values()
    result = user.do(Op.TRANSACTION, *transactions(user)[0])
    assert result[0] == ResultCode.BAD_COMMAND and result[1].startswith(f"quota exceeded: the {scope}")
    assert len(recognized) == 1 and user.values() == before


def random_command(rng, held):
    name, lease = b"%d" % rng.randrange(12) * rng.choice([1, 1, 300]), rng.choice(LEASES)
    weights = {
        (Op.TRANSACTION, (), ((1, b"q/items/" + name, b"job", rng.choice([0, 0, lease]), False),), ()): 10,
        (Op.TRANSACTION, (), ((6, b"q", lease, None),), ()): 3,
        (Op.GRANT, lease, rng.choice([1000, 5000]), rng.random() < 0.3): 4,
        (Op.DELETE, b"q/items/" + name): 1,
        (Op.SET, b"q/claims/" + name, b""): 0.1,
        (Op.SET, b"q/other", bytes(rng.randrange(6000))): 1,
        (Op.TRANSACTION, *rng.choice(held or [()])): 8,
    }
    return rng.choices(list(weights), list(weights.values()))[0]


def random_history(seed):
    rng, user, results = Random(seed), User(5), []
    if seed % 3 == 1:
        user.raw(encode_quota_entry(b"q/", 6000))
    user.machine.set_quota(9000 if seed % 3 == 2 else 0)
    for number in range(1, 3000, 10):
        held = transactions(user)
        user.time_ms += rng.randrange(200)
        commands = [random_command(rng, held) for _ in range(rng.randint(1, 10))]
        results.append((user.raw(pack_batch(user.session, number, number - 1, commands)), user.machine.state_hash))
    return results


@pytest.mark.sample(3)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("limit", [None, "MAX_DELETED_KEYS", "MAX_CHANGED_KEYS"])
def test_random_histories_do_not_depend_on_the_shortcut(recognized, monkeypatch, seed, limit):
    if limit:
        monkeypatch.setattr(capacity, limit, 3)
        monkeypatch.setattr(write_set, "_FULL_CAPACITY", capacity.Capacity())
    results = random_history(seed)
    assert len(recognized) > 20
    monkeypatch.setattr(machine, "as_acknowledge_and_claim", lambda writes, arguments: None)
    assert results == random_history(seed)
