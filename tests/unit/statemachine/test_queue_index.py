"""The index behind claims never changes a result, and keeps their cost independent of the queue's size."""

from random import Random

import pytest

from tests.unit.statemachine.claim_driver import CLAIM, LEASE, batch, command, take, value_of, with_items
from tests.unit.statemachine.driver import User, chunks_of, one, restored
from zraft.messages import Entry, EntryKind
from zraft.protocol.codec import Op, Query, pack_batch
from zraft.protocol.permissions import Permissions
from zraft.protocol.quotas import encode_quota_entry
from zraft.protocol.txn_schema import Claim, Delete, Put
from zraft.raft import Address, Membership
from zraft.sim.checks.reference import Reference
from zraft.statemachine import queue_index

QUEUES = [b"app/q", b"app/q", b"app/q/items", b"q"]  # the keys of app/q/items are also items of app/q
NAMES = [b"", b"a", b"b", b"c", b"d", b"e", b"e\0", b"f/items/a", b"\xff"]


def with_backlog(claimed, waiting):
    user = with_items()
    sets = [(Op.SET, b"q/items/%05d" % number, b"%d" % number) for number in range(claimed + waiting)]
    sets += [(Op.SET, b"q/claims/%05d" % number, b"") for number in range(claimed)]
    for start in range(0, len(sets), 256):
        batch(user, *sets[start : start + 256])
    return user


@pytest.fixture
def examined(monkeypatch):
    """A list that grows with each item that is examined."""
    items = []
    original = queue_index._is_available

    def is_available(find, queue, item):
        items.append(item)
        return original(find, queue, item)

    monkeypatch.setattr(queue_index, "_is_available", is_available)
    return items


def test_a_claim_does_not_examine_the_backlog(examined):
    assert take(with_backlog(0, 1000)) == b"0"
    assert set(examined) == {b"q/items/00000"}


@pytest.mark.slow
def test_claimed_items_are_examined_only_once(examined):
    user = with_backlog(10_000, 2)
    assert take(user) == b"10000"
    examined.clear()
    user.do(Op.DELETE, b"q/claims/00005")
    assert [take(user) for _ in range(4)] == [b"5", b"10001", None, None]
    assert len(examined) < 10


def test_items_that_are_released_together_are_not_examined_by_every_claim(examined):
    user = with_backlog(1000, 0)
    assert take(user) is None
    user.transact([], (Delete(b"q/claims/00500", b"q/claims0"),))
    examined.clear()
    assert take(user) == b"500"
    assert set(examined) == {b"q/items/00500"}


@pytest.mark.parametrize("claimed", [0, 100])
def test_the_cost_of_a_batch_is_linear(examined, claimed):
    results = batch(with_backlog(claimed, 256), *[command(CLAIM)] * 256)
    assert [int(value_of(result)) for result in results] == list(range(claimed, claimed + 256))
    assert len(examined) <= claimed + 6 * 256


def test_claimed_items_behind_an_available_one_are_examined_only_once(examined):
    user = with_backlog(1000, 1)
    user.do(Op.DELETE, b"q/claims/00000")
    for _ in range(2):
        examined.clear()
        assert user.machine.available_items(b"q", 3) == [b"q/items/00000", b"q/items/01000"]
    assert examined == [b"q/items/01000"]


def test_a_claim_is_no_reason_to_examine_its_item_again(examined):
    batch(with_backlog(0, 100), *[command(CLAIM)] * 100)
    assert len(examined) <= 3 * 100  # in the store, before the claim, and before it leaves the candidates


def test_only_a_queue_with_many_claims_takes_memory():
    user = with_backlog(queue_index.MIN_UNAVAILABLE - 1, 1)
    heads = user.machine._store.queues.heads
    take(user)
    assert not heads
    take(user)
    assert set(heads) == {b"q"}
    user.do(Op.REVOKE, LEASE)
    assert not heads


def random_command(rng, leases):
    queue, name, lease = rng.choice(QUEUES), rng.choice(NAMES), rng.choice(leases)
    item, claim = queue + b"/items/" + name, queue + b"/claims/" + name
    changes = [
        [Put(item, b"job", rng.choice([0, 0, lease]))],
        [Put(item, b"delayed"), Put(claim, b"", lease)],
        [Delete(*one(item)), Delete(*one(claim))],
        [Delete(*one(rng.choice([item, claim])))],
        [Delete(claim, queue + b"/claims0")],
        [Delete(*one(item)), Put(b"app/over the quota", bytes(20_000))],
    ]
    claiming = Claim(queue, lease, rng.choice([None, None, item, claim, b"place"]))
    weights = {
        (Op.SET, item, b"job"): 8,
        (Op.GRANT, lease, rng.choice([1000, 5000]), rng.random() < 0.2): 6,
        (Op.REVOKE, lease): 1,
        command(*rng.choice(changes)): 6,
        command(claiming): 12,
        command(*rng.choice(changes), claiming): 8,
    }
    return rng.choices(list(weights), list(weights.values()))[0]


@pytest.mark.sample(3)
@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.thorough) for seed in range(1, 9)]])
def test_the_machine_agrees_with_the_reference_model(monkeypatch, seed):
    monkeypatch.setattr(queue_index, "MIN_UNAVAILABLE", 1 + seed % 3)
    rng, user, reference = Random(seed), User(5), Reference()
    headers = [b"", Permissions("app", (b"app/",), ()).header]
    sessions = [user.session, user.raw(headers[1] + user.entries[-1][1])[1]]
    if seed:  # the model of quotas is slow
        user.raw(encode_quota_entry(b"app/", 3_000 if seed % 2 else 15_000))
    reference.take(1, Entry(1, 0, EntryKind.CONFIG, Membership(1, {"n1": Address("", "")}, level=5).encode()))
    for number in range(1, 1500, 10):
        client = rng.randrange(2)
        commands = [random_command(rng, [1, 2 + client, 4 + client]) for _ in range(rng.randint(1, 10))]
        user.time_ms += rng.randrange(200)
        user.raw(headers[client] + pack_batch(sessions[client], number, 0, commands))
        for index in range(len(reference.revision_at), len(user.entries) + 1):
            time_ms, data = user.entries[index - 1]
            reference.take(index, Entry(1, time_ms, EntryKind.COMMAND, data))
        assert list(user.query(Query.READ, 0, 1 << 20, b"", None)[1]) == [
            (key, state.value, state.created, state.modified, state.version, state.lease)
            for key, state in sorted(reference._values.items())
        ]
        if rng.random() < 0.02:
            user.machine = restored(chunks_of(user.machine))

    monkeypatch.setattr(queue_index, "MIN_UNAVAILABLE", 1000)
    assert user.replayed().state_hash == user.machine.state_hash, "the results must not depend on the index"
