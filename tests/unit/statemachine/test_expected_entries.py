"""Precomputing an entry has no visible effect, whether that entry commits next, later or never."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.statemachine.driver import Driver, drain, restored
from zraft.statemachine.codec import encode_command, pack_batch
from zraft.statemachine.command_schema import Op
from zraft.statemachine.limits import SESSION_TIMEOUT_MS
from zraft.statemachine.machine import StateMachine

OPEN = encode_command(0, 0, 0, Op.OPEN_SESSION)


def put(number: int, value: bytes, session: int = 1) -> bytes:
    return encode_command(session, number, 0, Op.SET, b"k", value)


@pytest.fixture
def driver() -> Driver:
    driver = Driver()
    assert driver.open() == 1
    return driver


def test_expected_entry_is_computed_once(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    planned: list[int] = []
    plan = StateMachine._plan
    monkeypatch.setattr(StateMachine, "_plan", lambda *given: planned.append(given[1]) or plan(*given))
    before = driver.machine.state_hash
    driver.machine.expect(2, driver.time_ms, put(1, b"a"))
    assert planned == [2] and driver.machine.state_hash == before and driver.get(b"k") is None
    assert driver.raw(put(1, b"a")) == (0, 1)
    assert planned == [2] and driver.get(b"k")[1] == b"a"
    driver.raw(put(2, b"b"))
    assert planned == [2, 3]
    driver.machine.expect(4, driver.time_ms, put(3, b"c"))
    driver.machine.expect(5, driver.time_ms, put(4, b"d"))  # before the other one is committed
    driver.raw(put(3, b"c"))
    assert planned == [2, 3, 4]


def test_only_the_next_entry_is_precomputed(driver: Driver) -> None:
    driver.machine.expect(3, driver.time_ms, put(2, b"b"))
    driver.raw(encode_command(1, 1, 0, Op.DELETE, b"k"))
    assert driver.raw(put(2, b"b")) == (0, 1)


def test_snapshot_excludes_a_precomputed_entry(driver: Driver) -> None:
    driver.raw(put(1, b"old"))
    driver.machine.expect(3, driver.time_ms, put(2, b"new"))
    before = driver.machine.state_hash
    frozen = driver.machine.freeze()
    driver.raw(put(2, b"new"))
    chunks = drain(frozen)
    assert restored(chunks).state_hash == before != driver.machine.state_hash


numbers = st.integers(1, 6)
values = st.sampled_from([b"", b"x", b"y"])
keys = st.sampled_from([b"a", b"b"])
sessions = st.sampled_from([1, 2, 9])
sets = st.tuples(st.just(int(Op.SET)), keys, values)
others = st.tuples(st.just(int(Op.DELETE)), keys) | st.tuples(st.just(int(Op.CAS)), keys, st.none() | values, values)
entries = st.one_of(
    st.builds(lambda session, number, command: encode_command(session, number, 0, *command), sessions, numbers, sets),
    st.builds(lambda session, number, command: encode_command(session, number + 1, 1, *command),
              sessions, numbers, others),
    st.builds(lambda session, number, batch: pack_batch(session, number, 0, batch),
              sessions, numbers, st.lists(sets | others, min_size=2, max_size=4)),
    st.builds(lambda session, number: encode_command(session, number, 0, Op.CLOSE_SESSION), sessions, numbers),
    st.sampled_from([OPEN, b"nonsense"]),
)  # fmt: skip
# (the entry to precompute: none, the right one, or another; the entry that commits; its delay)
steps = st.tuples(st.sampled_from(["", "right"]) | entries, entries, st.sampled_from([0, 0, 0, SESSION_TIMEOUT_MS]))


@given(st.lists(steps, max_size=25))
@settings(max_examples=400)
def test_precomputing_does_not_change_results_or_state(log: list[tuple[Any, bytes, int]]) -> None:
    plain, ahead = StateMachine(), StateMachine()
    time_ms = 1_000
    for index, (expected, data, later_ms) in enumerate([("", OPEN, 0), ("", OPEN, 0), *log], start=1):
        if expected:
            ahead.expect(index, time_ms, data if expected == "right" else expected)
        time_ms += later_ms
        assert ahead.apply(index, time_ms, data) == plain.apply(index, time_ms, data)
        assert ahead.state_hash == plain.state_hash
        assert ahead.commands == plain.commands
