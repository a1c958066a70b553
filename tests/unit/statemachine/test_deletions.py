"""The summary of dropped deletions is bounded, never forgets one, and keeps quiet prefixes apart from busy ones."""

from random import Random

import pytest

from tests.unit.statemachine.driver import one
from zraft.protocol.codec import common_prefix
from zraft.statemachine import deletions
from zraft.statemachine.deletions import MAX_PREFIX_BYTES, MAX_PREFIXES, Deletions
from zraft.storage.snapshots.store import MAX_DELETIONS_BYTES


def under(prefix):
    return prefix + b"/", prefix + b"0"


def random_key(rng, alphabet=b"\0\1a\xff"):
    return bytes(rng.choices(alphabet, k=rng.randrange(7)))


def is_within(key, start, end):
    return key >= start and (end is None or key < end)


@pytest.mark.parametrize("is_exact", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_no_deletion_is_forgotten_and_none_is_invented_while_there_is_room(monkeypatch, seed, is_exact):
    if not is_exact:
        monkeypatch.setattr(deletions, "MAX_PREFIXES", 40)
        monkeypatch.setattr(deletions, "MAX_PREFIX_BYTES", 5)
    rng, summary, deleted = Random(seed), Deletions(0), []
    alphabet = b"\1ab\xff" if is_exact else b"\0\1a\xff"  # a key also covers its extensions by a zero byte
    for _ in range(300):
        deleted.append((random_key(rng, alphabet), rng.randrange(1, 300)))  # a bulk revision may come before older ones
        summary.add_keys(deleted[-1:])
        assert len(summary) <= deletions.MAX_PREFIXES
        key, revision = rng.choice(deleted)
        assert summary.may_include(*one(key), revision - 1)
        start, end = sorted((random_key(rng, alphabet), random_key(rng, alphabet)))
        end, since = rng.choice([end, end, None]), rng.randrange(300)
        expected = any(revision > since and is_within(key, start, end) for key, revision in deleted)
        found = summary.may_include(start, end, since)
        assert found == expected if is_exact else found >= expected


def test_a_range_covers_all_keys_between_its_bounds():
    rng = Random(0)
    for _ in range(500):
        lowest, key, highest = sorted(random_key(rng) for _ in range(3))
        shared = [lowest[:length] for length in range(len(lowest) + 1) if highest.startswith(lowest[:length])]
        assert common_prefix(lowest, highest) == shared[-1]
        summary = Deletions(0)
        summary.add_ranges([(lowest, highest)], 7)
        assert summary.may_include(*one(key), 6)
        assert not summary.may_include(*one(key), 7)


def test_busy_prefixes_do_not_crowd_out_the_quiet_ones_between_them():
    rng, summary = Random(0), Deletions(0)
    summary.add_keys((b"services/%s/1" % name, 1) for name in (b"auth", b"web"))
    for revision in range(2, 10_000):
        keys = b"/registry/events/%d" % revision, b"/registry/pods/" + rng.randbytes(8), rng.randbytes(8).hex().encode()
        summary.add_keys((key, revision) for key in keys)
    for quiet in (b"/registry/namespaces", b"services/mail", b"/config"):
        assert not summary.may_include(*under(quiet), 0)
    assert summary.may_include(*under(b"services/web"), 0)
    assert not summary.may_include(*under(b"services/web"), 1)


def test_deletions_before_the_summary_are_unknown():
    assert Deletions(5).may_include(*one(b"key"), 4)
    assert not Deletions(5).may_include(*one(b"key"), 5)


def test_only_the_intact_file_of_the_same_snapshot_is_loaded():
    saved = Deletions(2)
    saved.add_keys([(b"gone", 4)])
    data = saved.encode(b"snapshot")
    damaged = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for bad in (*damaged, *(data[:at] for at in range(len(data))), data + b"\0", saved.encode(b"another")):
        summary = Deletions(9)
        summary.load(bad, b"snapshot")
        assert (summary.known_after, len(summary)) == (9, 0)
    summary.add_keys([(b"dropped while loading", 10)])
    summary.load(data, b"snapshot")
    assert summary.may_include(*one(b"gone"), 3)
    assert summary.may_include(*one(b"dropped while loading"), 9)
    assert not summary.may_include(*one(b"quiet"), 2)


def test_the_largest_summary_can_be_read_back():
    summary = Deletions(0)
    summary.add_keys((b"%05d" % number + bytes(2 * MAX_PREFIX_BYTES), 1 << 62) for number in range(MAX_PREFIXES))
    assert len(summary) == MAX_PREFIXES
    loaded = Deletions(9)
    loaded.load(summary.encode(b"")[:MAX_DELETIONS_BYTES], b"")
    assert len(loaded) == MAX_PREFIXES
