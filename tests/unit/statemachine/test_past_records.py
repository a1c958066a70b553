"""Reads of single keys at past revisions: their results beside any writes, and the work that they share."""

from random import Random

import pytest

from tests.unit.statemachine.driver import User, one
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_query
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.txn_schema import Delete, Put
from zraft.statemachine import history, past_records
from zraft.statemachine.work import finish

KEYS = [b"k%02d" % number for number in range(20)]
ROOM = 1 << 20


def start(user, query, *arguments):
    return user.machine.start_query(encode_query(query, *arguments), 0, 4, tuple)


def write_at_random(user, rng):
    dice, value = rng.random(), b"%d" % user.number
    if dice < 0.3:
        user.do(Op.SET, rng.choice(KEYS), value)
    elif dice < 0.5:
        user.do(Op.DELETE, rng.choice(KEYS))
    elif dice < 0.85:
        user.transact([], [Put(key, value) for key in rng.sample(KEYS, rng.choice([2, 9]))])
    else:
        user.transact([], [Delete(*sorted(rng.sample(KEYS, 2)))])


@pytest.mark.sample(5)
@pytest.mark.parametrize("seed", range(20))
def test_suspended_reads_show_their_revisions_beside_writes_compaction_and_each_other(seed, monkeypatch):
    monkeypatch.setattr(history, "MAX_CHANGED_KEYS", 4)  # makes bulk revisions
    monkeypatch.setattr(history, "SAVED_WEIGHT", 0)  # compaction then drops changes at once
    monkeypatch.setattr(past_records, "MAX_IDLE_REVISIONS", 10)
    user, rng, states, reads, checked = User(HIGHEST_LEVEL), Random(seed), {}, {}, 0
    for _ in range(300):
        write_at_random(user, rng)
        if revision := user.query(Query.GET, b"")[2]:
            states[revision] = user.values()
        if not states:
            continue
        at = rng.choice(list(states))
        if rng.random() < 0.03:
            user.do(Op.FORGET, at)
            states = {each: state for each, state in states.items() if each >= at}
        key = rng.choice(KEYS)
        entries = user.query(Query.READ, at, ROOM, *one(key))[1]
        assert [entry[1] for entry in entries] == ([states[at][key]] if key in states[at] else [])
        reads[start(user, Query.VALUES, at, ROOM, *KEYS)] = (0, *map(states[at].get, KEYS))
        for work, expected in list(reads.items()):
            try:
                next(work)
            except StopIteration as stop:
                assert decode_result(stop.value) == expected
                del reads[work]
                checked += 1
    assert checked > 30


def units_of_reads(user, keys, revision):
    """Read each key separately, with a write before each, and return the total work."""
    units = 0
    for number, key in enumerate(keys):
        user.do(Op.DELETE if number % 2 else Op.SET, b"other", *[b""] * (1 - number % 2))
        units += sum(start(user, Query.READ, revision, ROOM, *one(key)))
        units += sum(start(user, Query.READ, revision + number, ROOM, *one(key)))  # another reader
    return units


@pytest.mark.parametrize("kind", ["absent", "changed", "deleted"])
def test_the_work_is_proportional_to_the_keys_plus_the_changes(kind):
    def units_for(count):
        user, keys = User(HIGHEST_LEVEL), [b"k%d" % number for number in range(count)]
        for key in [b"first"] if kind == "absent" else keys:
            user.do(Op.SET, key, b"old")
        revision = user.query(Query.GET, b"")[2]
        for key in keys:
            user.do(*{"absent": (Op.SET, b"x" + key, b""), "changed": (Op.SET, key, b"")}.get(kind, (Op.DELETE, key)))
        return units_of_reads(user, keys, revision)

    assert 0 < units_for(400) <= 4.2 * units_for(100)


def test_an_index_does_not_grow_with_a_steady_load_of_recent_reads(monkeypatch):
    monkeypatch.setattr(past_records, "MAX_IDLE_REVISIONS", 10)
    user = User(HIGHEST_LEVEL)
    user.do(Op.SET, b"k", b"")
    for revision in range(1, 100):
        user.do(Op.SET, b"k", b"")
        finish(start(user, Query.VALUES, revision, ROOM, b"absent"))
        index = user.machine.history._past_records
        assert 0 < index.through - index.base <= 11


def test_values_end_with_their_room_and_need_a_readable_revision():
    user = User(HIGHEST_LEVEL)
    user.transact([], [Put(b"a", b"x" * 100), Put(b"b", b"y" * 100)])
    user.do(Op.DELETE, b"a")
    assert user.query(Query.VALUES, 1, 200, b"absent", b"a", b"b") == (0, None, b"x" * 100)
    assert user.query(Query.VALUES, 3, ROOM, b"a") == (ResultCode.FUTURE, 2)
    user.do(Op.FORGET, 2)
    assert user.query(Query.VALUES, 1, ROOM, b"a") == (ResultCode.FORGOTTEN, 2)
