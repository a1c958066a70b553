"""Batches applied during a snapshot, and snapshots of states built by batches."""

import random
from itertools import groupby

import msgpack
import pytest

from tests.sampling import sampled
from tests.unit.statemachine.batch_driver import Pair, any_command, send
from tests.unit.statemachine.driver import Driver, drain, restored
from zraft.protocol.codec import MAX_BATCH_COMMANDS, Op
from zraft.statemachine.history import History
from zraft.statemachine.snapshot_encoder import HISTORY, KEYS


def filled():
    driver = Driver()
    session = driver.open()
    send(driver, session, 1, 0, *[(Op.SET, b"key %d" % number, b"v") for number in range(5)])
    return driver


def batches_on(key):
    new = key + b"+"
    return {
        "sets": [(Op.SET, b"key %d" % number, b"late") for number in range(5)] + [(Op.SET, new, b"late")],
        "deleted": [(Op.DELETE, key), (Op.DELETE, key)],
        "deleted and created": [(Op.DELETE, key), (Op.SET, key, b"late")],
        "deleted, created, deleted": [(Op.DELETE, key), (Op.CAS, key, None, b"late"), (Op.DELETE, key)],
        "created": [(Op.SET, b"", b"first"), (Op.CAS, new, None, b"late")],
        "created and deleted": [(Op.SET, new, b"late"), (Op.DELETE, new)],
        "created, deleted, created": [(Op.SET, new, b"1"), (Op.DELETE, new), (Op.SET, new, b"2")],
        "all are deleted": [(Op.DELETE, b"key %d" % number) for number in range(5)],
        "all are renamed": [
            command
            for number in range(5)
            for command in ((Op.DELETE, b"key %d" % number), (Op.SET, b"key %d+" % number, b"late"))
        ],
    }


@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(batches_on(b""), every=3))
def test_snapshot_excludes_batches_applied_at_any_point_during_it(name):
    expected = drain(filled().machine.freeze(), 1)
    for when in range(len(expected) + 1):
        for which in range(5):
            driver = filled()
            frozen = driver.machine.freeze()
            chunks = [frozen.next_chunk(1) for _ in range(when)]
            commands = batches_on(b"key %d" % which)[name]
            send(driver, 1, 6, 2, *commands)
            # Change the same keys again, and drop more cached results by acknowledging them.
            send(driver, 1, 6 + len(commands), 4, *commands)
            assert chunks + drain(frozen, 1) == expected, (when, which)
            assert driver.machine.state_hash == driver.replayed().state_hash
            assert drain(driver.machine.freeze(), 1) == drain(driver.replayed().freeze(), 1)


@pytest.mark.parametrize("others", [0, 40])
def test_key_created_and_deleted_in_one_batch_only_consumes_revisions(others):
    pair = Pair()
    session = pair.open()
    if others:
        pair.send(session, 1, 0, [(Op.SET, b"other %d" % number, b"v") for number in range(others)])
    pair.send(session, 101, 0, [(Op.SET, b"k", b"v"), (Op.DELETE, b"k")])
    pair.send(session, 103, 0, [(Op.CAS, b"k", None, b"v"), (Op.SET, b"l", b""), (Op.DELETE, b"l"), (Op.DELETE, b"k")])
    machine = pair.batched.machine
    assert (machine.key_count, machine.revision) == (others, others + 6)
    assert len(machine._store.order) == others
    pair.send(session, 107, 0, [(Op.SET, b"k", b"v")])
    assert pair.batched.get(b"k") == (b"k", b"v", others + 7, others + 7, 1)


def test_a_state_whose_revision_is_larger_than_its_index_is_restored():
    driver = Driver()
    session = driver.open()
    keys = [b"key %03d" % number for number in range(MAX_BATCH_COMMANDS)]
    send(driver, session, 1, 0, *[(Op.SET, key, b"v") for key in keys])
    send(driver, session, 257, 0, *[(Op.SET, b"key 000", b"w")] * MAX_BATCH_COMMANDS)
    assert (driver.machine.last_applied, driver.machine.revision) == (3, 512)
    chunks = drain(driver.machine.freeze(), 64 * 1024)
    machine = restored(chunks)
    for name in ("last_applied", "revision", "key_count", "session_count", "state_hash"):
        assert getattr(machine, name) == getattr(driver.machine, name), name
    assert drain(machine.freeze(), 64 * 1024) == chunks
    successor = Driver()
    successor.machine = machine
    assert send(successor, session, 512, 0, (Op.SET, b"x", b""), (Op.SET, b"k", b"v")) == [(0, 512), (0, 513)]


def test_largest_revision_allowed_for_the_index_is_restored():
    driver = Driver()
    session = driver.open()
    driver.skip()
    send(driver, session, 1, 0, *[(Op.SET, b"k", b"v")] * 3)
    # No real log gets this far, because opening a session takes an entry, but it is the decoder's bound.
    driver.machine._store.revision = driver.machine.last_applied * MAX_BATCH_COMMANDS
    driver.machine._store.history = History()
    chunks = drain(driver.machine.freeze(), 64 * 1024)
    assert restored(chunks).revision == 3 * MAX_BATCH_COMMANDS


def is_history(chunk):
    return bool(msgpack.unpackb(chunk)[0] == HISTORY)


def test_snapshot_chunks_do_not_depend_on_batching():
    pair = Pair()
    session = pair.open()
    rng = random.Random(7)
    for number in range(1, 400, 20):
        pair.send(session, number, number - 1, [any_command(rng, 0.0) for _ in range(20)])
    chunks = drain(pair.batched.machine.freeze(), 100)
    others = drain(pair.single.machine.freeze(), 100)
    # History chunks differ, because they preserve entry boundaries.
    assert [each for each in chunks if not is_history(each)] == [each for each in others if not is_history(each)]
    assert [kind for kind, _ in groupby(msgpack.unpackb(chunk)[0] for chunk in chunks)][1] == KEYS
    assert restored(chunks).state_hash == pair.single.machine.state_hash
