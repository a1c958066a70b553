"""Applying entries is sequential, atomic and deterministic, and no input raises an exception."""

import os
import subprocess
import sys
from contextlib import suppress
from hashlib import blake2b

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.sampling import sampled
from tests.unit.statemachine.driver import Driver, chunks_of, drain
from zraft.errors import ImpossibleState
from zraft.protocol import codec
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query, pack_batch
from zraft.statemachine import machine as machine_module
from zraft.statemachine import query_handlers, write_set
from zraft.statemachine.sessions import FrozenSessions, Session, Sessions
from zraft.statemachine.store import FrozenKeys
from zraft.statemachine.write_set import AtomicChanges, WriteSet


@pytest.mark.parametrize("index", [-1, 0, 1, 3])
def test_out_of_order_entry_raises(driver, index):
    session = driver.open()
    data = encode_command(session, 1, 0, Op.SET, b"k", b"v")
    with pytest.raises(ImpossibleState, match=f"index={index}, last_applied=1"):
        driver.machine.apply(index, 0, data)
    with pytest.raises(ImpossibleState, match=f"index={index}, last_applied=1"):
        driver.machine.skip(index, 0)
    assert (driver.machine.last_applied, driver.machine.revision) == (1, 0)


def test_page_respects_max_bytes_but_has_at_least_one_entry(driver, monkeypatch):
    session = driver.open()
    for number in range(1, 6):
        driver.set(session, number, b"%d" % number, bytes(1_000))

    def page(max_bytes):
        query = encode_query(Query.RANGE, b"", None, 100, max_bytes)
        code, entries, more, _ = decode_result(driver.machine.query(query))
        assert (code, more) == (ResultCode.OK, len(entries) < 5)
        return len(entries)

    assert [page(1), page(1_900), page(2_200), page(6_000)] == [1, 1, 2, 5]
    monkeypatch.setattr(query_handlers, "MAX_RESPONSE_BYTES", 3_500)
    assert page(2**63) == 3


def fail_at(call, patch, *places):
    """Make call number `call` to any of `places` raise MemoryError. Returns a list that records the calls."""
    calls = []

    def failing(name, original):
        def instead(*arguments, **named):
            calls.append(name)
            if len(calls) == call:
                raise MemoryError
            return original(*arguments, **named)

        return instead

    for owner, name in places:
        patch.setattr(owner, name, failing(name, getattr(owner, name)))
    return calls


def break_result(machine, patch, call):
    return fail_at(call, patch, (machine_module, "encode_result"), (machine_module, "encode_revisions"))


def break_decoding(machine, patch, call):
    places = [(machine_module, name) for name in ("decode_command", "columns_of_sets", "check_set")]
    places.append((machine_module, "check_arguments"))
    return fail_at(call, patch, *places, (codec, "unpack_fields"))


def break_planning(machine, patch, call):
    places = [(WriteSet, "__init__"), (WriteSet, "set_all"), (WriteSet, "find"), (AtomicChanges, "delete")]
    return fail_at(call, patch, *places, (write_set, "begin_digest"))


def break_order(machine, patch, call):
    keys = machine._store.order
    return fail_at(call, patch, (keys, "update"), (keys, "add"), (keys, "remove"))


def break_lookup(machine, patch, call):
    return fail_at(call, patch, (Sessions, "find"), (Session, "expects"), (Session, "free_result_slots"))


def break_keeping(machine, patch, call):
    """Fail while preserving old data for a snapshot, which must be harmless even if the entry is not applied."""
    if machine._frozen is None:
        machine.freeze()
    return fail_at(call, patch, (FrozenKeys, "keep"), (FrozenSessions, "keep"))


BREAKS = [break_result, break_decoding, break_planning, break_order, break_lookup, break_keeping]
NEW_SET, NEW_CAS, DELETION = (Op.SET, b"new", b"v"), (Op.CAS, b"x", None, b"w"), (Op.DELETE, b"k")
CHANGES = {
    "set": [NEW_SET],
    "delete": [DELETION],
    "cas": [NEW_CAS],
    "batch of sets": [(Op.SET, b"a", b"1"), (Op.SET, b"k", b"w"), NEW_SET, (Op.SET, b"a", b"2")],
    "batch of deletions": [DELETION, (Op.DELETE, b"l")],
    "batch of all": [NEW_SET, (Op.SET, b"k", b"w"), NEW_CAS, DELETION, (Op.SET, b"k", b"back"), (Op.DELETE, b"l")],
    "batch that rebuilds the key index": [
        *((Op.SET, b"a %d" % at, b"v") for at in range(9)),
        (Op.DELETE, b"l"),
        DELETION,
    ],
}


@pytest.mark.slow
@pytest.mark.parametrize("breaks", BREAKS)
@pytest.mark.parametrize("name", CHANGES)
@pytest.mark.parametrize("keys", sampled([0, 60], [0]), ids=["few keys", "many keys"])
def test_state_and_index_move_together__exception_leaves_both_unchanged(driver, breaks, name, keys):
    session = driver.open()
    driver.set(session, 1, b"k", b"v")
    driver.set(session, 2, b"l", b"v")
    for number in range(3, keys + 3):
        driver.set(session, number, b"other %d" % number, b"v", acknowledged=0)
    machine = driver.machine
    # The entry also advances log time and acknowledges a result. Neither may take effect unless all of it does.
    (op, *arguments), *more = CHANGES[name]
    if more:
        data = pack_batch(session, keys + 3, 1, CHANGES[name])
    else:
        data = encode_command(session, keys + 3, 1, op, *arguments)

    def state():
        store = machine._store
        order = list(store.order)
        assert set(order) == store.records.keys()
        return machine.state_hash, machine.last_applied, machine.revision, machine.key_count, order, driver.keys()

    before, chunks = state(), chunks_of(driver.replayed(), 1)
    driver.time_ms = 9_000
    for call in range(1, 100):  # fail each call in turn, until the entry succeeds
        with pytest.MonkeyPatch.context() as patch:
            calls = breaks(machine, patch, call)
            try:
                machine.apply(machine.last_applied + 1, driver.time_ms, data)
            except MemoryError:
                assert len(calls) >= call  # the rollback may make further calls
            else:
                assert len(calls) == call - 1, f"a failure of {calls[call - 1]} was swallowed"
                break
        assert state() == before, f"after a failure of {calls[call - 1]}, call {call} of {calls}"
    assert call > 1, "nothing was broken"
    assert machine._frozen is None or drain(machine._frozen, 1) == chunks
    driver.entries.append((driver.time_ms, data))
    assert state()[4] == sorted(machine._store.records)
    assert machine.last_applied == keys + 4
    assert machine.state_hash == driver.replayed().state_hash


@pytest.mark.parametrize("has_others", [False, True], ids=["only sets", "mixed"])
def test_exception_in_a_batch_fails_only_its_command(driver, monkeypatch, has_others):
    session = driver.open()
    commands = [(Op.SET, b"a", b"1"), (Op.SET, b"b", b"2"), (Op.SET, b"c", b"3")]
    if has_others:
        commands.append((Op.DELETE, b"c"))
    commands.append((Op.SET, b"b", b"3"))

    class RaisesForB:
        def __init__(self):
            self.hasher = blake2b(digest_size=8)

        def update(self, data):
            if data.endswith(b"b2"):
                raise ValueError("at 0x7f00")
            self.hasher.update(data)

        def digest(self):
            return self.hasher.digest()

    with monkeypatch.context() as patch:
        patch.setattr(write_set, "begin_digest", RaisesForB)
        code, answers = driver.raw(pack_batch(session, 1, 0, commands))
    failed = (ResultCode.BAD_COMMAND, "the command failed: ValueError")
    last = [(0, True, 3), (0, 4)] if has_others else [(0, 3)]
    assert (code, [decode_result(answer) for answer in answers]) == (0, [(0, 1), failed, (0, 2), *last])
    found, left = driver.keys(), [(b"a", b"1"), (b"b", b"3"), (b"c", b"3")]
    assert [entry[:2] for entry in found] == left[: 2 if has_others else 3]
    assert driver.set(session, 2, b"b", b"2") == failed
    assert driver.set(session, 9, b"b", b"2") == (0, len(commands))


# ---- the hash ----------------------------------------------------------------------------------------------------


def varied_log(driver):
    """Apply a short log that leaves live and deleted keys, several sessions, and cached and acknowledged results."""
    first, second = driver.open(), driver.open()
    for number in range(1, 20):
        driver.time_ms += 7
        driver.set(first, number, b"key-%d" % (number % 5), b"value-%d" % number, acknowledged=number // 2)
        driver.command(second, 20 - number, 0, Op.DELETE, b"key-%d" % (number % 3))
    driver.skip()
    driver.raw(b"garbage")
    closed = driver.open()
    driver.command(closed, 1, 0, Op.CLOSE_SESSION)


@pytest.mark.thorough
def test_the_hash_is_the_same_in_every_process_and_version(driver):
    # Pinned, because nodes compare hashes even if they run different Python versions.
    varied_log(driver)
    assert driver.machine.state_hash == "ba88fca0b43045be"
    script = f"import {__name__} as t; d = t.Driver(); t.varied_log(d); print(d.machine.state_hash)"
    for seed in ("1", "2"):
        paths = os.pathsep.join(path for path in sys.path if path)
        environment = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": paths}
        done = subprocess.run(
            [sys.executable, "-c", script], env=environment, capture_output=True, text=True, timeout=60, check=True
        )
        assert done.stdout.strip() == driver.machine.state_hash


def test_different_states_have_different_hashes():
    def state(*commands, skip_ms=0):
        driver = Driver()
        session = driver.open()
        for number, acknowledged, op, *arguments in commands:
            driver.command(session, number, acknowledged, op, *arguments)
        driver.time_ms += skip_ms
        driver.skip()
        return driver.machine.state_hash

    states = [
        state(),
        state(skip_ms=1),
        state((1, 0, Op.SET, b"k", b"v")),
        state((1, 0, Op.SET, b"k", b"w")),
        state((1, 0, Op.SET, b"l", b"v")),
        state((2, 0, Op.SET, b"k", b"v")),
        state((2, 1, Op.SET, b"k", b"v")),
        state((1, 0, Op.CAS, b"k", None, b"v")),
        state((1, 0, Op.DELETE, b"k")),
        state((1, 0, Op.SET, b"k", b"v"), (2, 1, Op.SET, b"k", b"v")),
        state((1, 0, Op.SET, b"a", b"x"), (2, 0, Op.SET, b"b", b"y")),
        state((1, 0, Op.SET, b"a", b"y"), (2, 0, Op.SET, b"b", b"x")),
        state((1, 0, Op.SET, b"ab", b"c")),
        state((1, 0, Op.SET, b"a", b"bc")),
        state((1, 0, Op.SET, b"k", b"v"), (2, 0, Op.SET, b"k", b"v")),
        state((1, 0, Op.SET, b"k", b"v"), (2, 0, Op.DELETE, b"k"), (3, 2, Op.SET, b"k", b"v")),
        state((1, 0, Op.SET, b"j", b"v"), (2, 0, Op.SET, b"k", b"v"), (3, 2, Op.DELETE, b"j")),
        state((1, 0, Op.CLOSE_SESSION)),
    ]
    assert len(set(states)) == len(states)


scalars = st.none() | st.booleans() | st.integers(-2, 8) | st.binary(max_size=3) | st.text(max_size=2) | st.floats()
garbage = st.binary(max_size=30) | st.lists(scalars, max_size=8).map(msgpack.packb)


@pytest.mark.slow
@given(st.lists(garbage, max_size=30))
def test_apply_and_query_never_raise_on_arbitrary_bytes(entries):
    driver = Driver()
    driver.open()
    for data in entries:
        before = driver.machine.state_hash
        driver.machine.query(data)
        assert driver.machine.state_hash == before
        code, *_ = driver.raw(data)
        assert code in set(ResultCode)
    assert driver.machine.last_applied == 1 + len(entries)
    assert driver.replayed().state_hash == driver.machine.state_hash


@pytest.mark.parametrize("breaks", [break_decoding, break_planning])
def test_state_and_index_move_together__failed_close_keeps_the_session(driver, breaks):
    session = driver.open()
    machine, data = driver.machine, encode_command(session, 1, 0, Op.CLOSE_SESSION)
    before = machine.state_hash, machine.last_applied, machine.session_count
    for call in range(1, 100):  # fail each call in turn, until the entry succeeds
        with pytest.MonkeyPatch.context() as patch, suppress(MemoryError):
            breaks(machine, patch, call)
            machine.apply(machine.last_applied + 1, driver.time_ms, data)
            break
        assert (machine.state_hash, machine.last_applied, machine.session_count) == before
    assert call > 1, "nothing was broken"
    assert machine.session_count == 0
