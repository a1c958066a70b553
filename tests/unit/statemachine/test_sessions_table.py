"""The table of sessions against a reference model. Its rules are replicated, so they must never change."""

import weakref
from copy import deepcopy
from dataclasses import dataclass, field
from hashlib import blake2b
from random import Random
from struct import pack

import pytest

from tests.sampling import sampled
from zraft.protocol.codec import MAX_CHUNK_ROWS
from zraft.statemachine import sessions
from zraft.statemachine.sessions import SESSION_TIMEOUT_MS, Sessions

MAX_SESSIONS, MAX_EXPIRED, MAX_RESULTS = 7, 2, 6


@dataclass
class Expected:
    id: int
    owner: str
    index: int
    used_ms: int
    acknowledged: int = 0
    results: dict = field(default_factory=dict)

    @property
    def size(self):
        return sum(100 + len(answer) for answer in self.results.values())

    @property
    def digest(self):
        results = b"".join(pack("<QI", number, len(each)) + each for number, each in sorted(self.results.items()))
        data = pack("<4Q", self.id, self.acknowledged, self.index, self.used_ms) + results + self.owner.encode()
        return int.from_bytes(blake2b(data, digest_size=8).digest(), "little")

    def rows(self):
        head = (self.id, self.acknowledged, self.index, self.used_ms, *[self.owner] * bool(self.owner))
        return [head, *sorted(self.results.items())]

    def is_expired(self, now_ms):
        return now_ms - self.used_ms >= SESSION_TIMEOUT_MS


class Model:
    """A list of sessions, least recently used first."""

    def __init__(self, max_bytes):
        self.all, self.max_bytes = [], max_bytes

    def size(self, owner=None):
        return sum(each.size for each in self.all if owner in (None, each.owner))

    def open(self, session):
        if len(self.all) == MAX_SESSIONS:
            owners = [each.owner for each in self.all]
            del self.all[owners.index(max(sorted(owners, reverse=True), key=owners.count))]
        self.all.append(session)

    def use(self, session, index, now_ms, acknowledged, results):
        self.all.remove(session)
        self.all.append(session)
        session.index, session.used_ms, session.acknowledged = index, now_ms, max(acknowledged, session.acknowledged)
        session.results = {n: each for n, each in session.results.items() if n > session.acknowledged} | results
        if self.max_bytes and self.size() > self.max_bytes:
            target = 3 * self.max_bytes // 4
            large = [each for each in self.all[:-1] if each.size * len(self.all) > target]
            for each in sorted(large, key=lambda each: self.size(each.owner), reverse=True):
                if self.size() > target:
                    self.all.remove(each)

    def expire(self, now_ms, level):
        for each in self.all[: MAX_EXPIRED if level == 3 else None]:
            if each.is_expired(now_ms):
                self.all.remove(each)


@pytest.mark.slow
@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize("max_bytes", sampled([0, 800, 1000, 1600, 2401], every=2))
def test_the_table_and_its_snapshots_agree_with_a_reference_model(monkeypatch, level, max_bytes):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", MAX_SESSIONS)
    monkeypatch.setattr(sessions, "MAX_EXPIRED_SESSIONS", MAX_EXPIRED)
    monkeypatch.setattr(sessions, "MAX_CACHED_RESULTS", MAX_RESULTS)
    rng, table, model, now_ms, frozen = Random(level + max_bytes), Sessions(), Model(max_bytes), 0, None
    table.max_cached_bytes = max_bytes
    for index in range(1, 700):
        now_ms += rng.choice([0] * 40 + [1, SESSION_TIMEOUT_MS // 3, SESSION_TIMEOUT_MS // 3, SESSION_TIMEOUT_MS - 1])
        expected, action = rng.choice(model.all or [None]), rng.random()
        session = expected and table.find(expected.id, now_ms)
        assert not expected or (session is None) == expected.is_expired(now_ms)
        if not session or action < 0.2:
            owner = rng.choice(["", "a", "b"])
            table.open(index, index, now_ms, owner)
            model.open(Expected(index, owner, index, now_ms))
        elif action < 0.23:
            table.close(expected.id)
            model.all.remove(expected)
        else:
            acknowledged = max(0, expected.acknowledged + rng.choice([-1, 0, 0, 0, 0, 1, 1, 2, 4]))
            first, count = expected.acknowledged + rng.randrange(7), rng.randint(1, 3)
            kept = [answer for number, answer in expected.results.items() if number > acknowledged]
            assert session.cached_bytes(acknowledged) == sum(map(len, kept))
            assert min(count, session.free_result_slots(acknowledged, count)) == min(count, MAX_RESULTS - len(kept))
            new = [n for n in range(first, first + count) if n > expected.acknowledged and n not in expected.results]
            assert session.expects(first, count) == (len(new) == count <= MAX_RESULTS - len(expected.results))
            new = [number for number in new if number > acknowledged][: MAX_RESULTS - len(kept)]
            results = {number: bytes(rng.choice([0, 0, 0, 1, 100])) for number in new}
            table.keep(session)
            table.use(session, index, now_ms, acknowledged, results)
            model.use(expected, index, now_ms, acknowledged, results)
        table.expire(now_ms, level)
        model.expire(now_ms, level)
        assert (len(table), table.cached_bytes) == (len(model.all), model.size())
        assert table.digest_sum == sum(each.digest for each in model.all) % 2**64
        if frozen is None:
            frozen, rows, copies = table.freeze(), [], deepcopy(sorted(model.all, key=lambda each: each.id))
        elif chunk := frozen.take(1):
            rows += chunk
        else:
            assert rows == [row for each in copies for row in each.rows()]
            assert frozen.digest_sum == sum(each.digest for each in copies) % 2**64
            frozen = table.unfreeze()


def table_with(*sizes, max_bytes=0):
    """Return a table with the sessions 1, 2, ..., each with a result that uses this much memory."""
    table = Sessions()
    table.max_cached_bytes = max_bytes
    for index, size in enumerate(sizes, 1):
        table.open(index, index, 5)
        table.use(table.find(index, 5), index, 5, 0, {1: bytes(size - 100)})
    table.expire(5, 3)
    return table


@pytest.mark.parametrize(
    ("sizes", "kept"),
    [
        ((1001, 1000, 1000, 1002), [1, 2, 3, 4]),
        ((1002, 1000, 1000, 1002), [2, 3, 4]),
        ((1002, 1000, 1000, 1003), [3, 4]),
        ((750, 751, 1000, 1600), [1, 4]),
        ((100, 9000), [1, 2]),
    ],
)
def test_eviction_frees_a_quarter_of_the_cache_and_spares_small_sessions(sizes, kept):
    table = table_with(*sizes, max_bytes=4003)
    assert [index for index in range(1, 5) if table.find(index, 5)] == kept


def test_a_loaded_session_uses_as_much_memory_as_before():
    session, loaded = sessions.Session(1, 1, 5), Sessions()
    session.results = {1: bytes(33), 2: bytes(7), 3: b""}
    loaded.load(session)
    assert (session.size_bytes, loaded.cached_bytes) == (340, 340)


@pytest.mark.parametrize("over", [-1, 0, 1])
def test_a_group_of_sets_requires_that_no_session_ends(over):
    assert table_with(1000).keeps_all(5 + SESSION_TIMEOUT_MS - 1 + over, 3) == (over <= 0)
    assert table_with(1000 + over, max_bytes=1333).keeps_all(5, 3) == (over <= 0)


@pytest.mark.parametrize(("max_bytes", "lengths"), [(0, [1] * 6), (152, [2, 2, 1, 1]), (153, [3, 2, 1]), (386, [6])])
def test_snapshot_chunks_are_limited_in_bytes(max_bytes, lengths):
    frozen = table_with(133, 133, 180).freeze()
    assert [len(chunk) for chunk in iter(lambda: frozen.take(max_bytes), [])] == lengths


def test_snapshot_chunks_are_limited_in_rows():
    frozen = table_with(*[100] * (MAX_CHUNK_ROWS + 1)).freeze()
    assert [len(chunk) for chunk in iter(lambda: frozen.take(1 << 30), [])] == [MAX_CHUNK_ROWS, MAX_CHUNK_ROWS, 2]


@pytest.mark.parametrize(("count", "freed", "left"), [(0, 0, 3), (3, 4, 1), (4, 4, 1), (5, 6, 0), (9, 6, 0)])
def test_discarding_counts_sessions_and_their_results(count, freed, left):
    table = table_with(100, 100, 100)
    assert (table.discard(count), len(table)) == (freed, left)


def test_a_snapshot_copies_only_the_sessions_that_it_has_yet_to_read_and_each_once(monkeypatch):
    table, copied, copy = table_with(*[100] * 9), [], sessions.Session.copy
    monkeypatch.setattr(sessions.Session, "copy", lambda each: copied.append(each.session_id) or copy(each))
    frozen = table.freeze()
    for _ in range(6):
        frozen.take(0)
    table.open(10, 10, 5)
    for index in [*range(1, 11)] * 2:
        table.keep(table.find(index, 5))
    assert copied == [5, 6, 7, 8, 9]  # three are returned, and the fourth has been read ahead


def test_the_view_of_an_abandoned_snapshot_is_freed_without_the_garbage_collector():
    table = Sessions()
    table.open(1, 1, 0)
    view = weakref.ref(table.freeze())
    table.unfreeze()
    assert view() is None
