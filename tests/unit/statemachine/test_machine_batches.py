"""A batch is one log entry whose commands have the same effects and results as if sent individually."""

import random

import pytest

from tests.sampling import sampled
from tests.unit.statemachine.batch_driver import LOG_KEYS, VALUES, Pair, any_command, send
from zraft.protocol.codec import MAX_KEY_BYTES, MAX_VALUE_BYTES, Op, ResultCode, columns_of_sets
from zraft.statemachine import sessions
from zraft.statemachine.sessions import SESSION_TIMEOUT_MS, Session

MAX_UINT64 = 2**64 - 1


# ---- equivalence to single commands ------------------------------------------------------------------------------


def any_commands(rng):
    count = rng.choice([1, 2, 3, 5, 8, 13])
    if rng.random() < 0.5:
        return [(Op.SET, rng.choice(LOG_KEYS), rng.choice(VALUES)) for _ in range(count)]
    wrong = rng.choice([0.0, 0.3])
    return [any_command(rng, wrong) for _ in range(count)]


def run(seed, pair):
    """Apply a random log that includes regrouped retries, delayed commands and full result caches."""
    rng = random.Random(seed)
    opened = []
    sent = []
    tops = {}
    for _ in range(250):
        if len(opened) < 2 or rng.random() < 0.03:
            opened.append(pair.open())
        if rng.random() < 0.1:
            pair.move(rng.choice([-50, 1, 40, 40, SESSION_TIMEOUT_MS // 2, SESSION_TIMEOUT_MS]))
        if sent and rng.random() < 0.3:
            pair.send(*rng.choice(sent[-5:]))
            continue
        session = rng.choice([*opened[-2:]] * 5 + [opened[0], 77_777])
        top = tops.get(session, 0)
        first = max(1, top + 1 - rng.choice([0, 0, 0, 1, 3, 8, 20]) + rng.choice([0, 0, 0, 2]))
        acknowledged = max(0, first - 1 - rng.choice([0, 2, 10, 14, 30, 40, 100]))
        commands = any_commands(rng)
        tops[session] = max(top, first + len(commands) - 1)
        sent.append((session, first, acknowledged, commands))
        pair.send(*sent[-1])


@pytest.mark.sample(10)
@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(30), range(3)))
def test_batch_is_equivalent_to_its_individual_commands(seed, monkeypatch):
    # Small limits, so that result caches are often full or have room for only part of a batch.
    monkeypatch.setattr(sessions, "MAX_CACHED_RESULTS", 16)
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 3)
    pair = Pair()
    run(seed, pair)
    assert pair.codes == set(range(ResultCode.FORGOTTEN)), "every level 1 result code occurs"
    assert pair.single.machine.revision > 100
    assert pair.batched.replayed().state_hash == pair.single.machine.state_hash


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(8), every=4))
def test_set_fast_path_matches_the_general_path(seed, monkeypatch):
    monkeypatch.setattr(sessions, "MAX_CACHED_RESULTS", 40)
    pair = Pair()
    run(seed, pair)
    fast_path_count = 0

    def never(session, first, count):
        nonlocal fast_path_count
        fast_path_count += expects(session, first, count)
        return False

    expects = Session.expects
    monkeypatch.setattr(Session, "expects", never)
    assert pair.batched.replayed().state_hash == pair.batched.machine.state_hash
    assert fast_path_count > 20


@pytest.mark.parametrize("room", range(5))
@pytest.mark.parametrize("last", [(Op.SET, b"z", b"v"), (Op.DELETE, b"z")], ids=["only sets", "mixed"])
def test_batch_executes_only_the_commands_that_fit_the_result_cache(room, last, monkeypatch):
    monkeypatch.setattr(sessions, "MAX_CACHED_RESULTS", limit := 100)
    pair = Pair()
    session = pair.open()
    first = limit - room + 1
    for number in range(1, first, 64):
        pair.send(session, number, 0, [(Op.DELETE, b"absent")] * min(64, first - number))
    commands = [*((Op.SET, b"k %d" % at, b"v") for at in range(3)), last]
    pair.send(session, first, 0, commands)
    assert len(pair.batched.machine._sessions.find(session, 0).results) == min(limit, first + 3)
    assert (ResultCode.TOO_MANY_UNANSWERED in pair.codes) == (room < 4)
    # The remaining commands execute once the client has acknowledged enough results.
    pair.send(session, first, 4 - room, commands)
    held = pair.batched.keys()
    assert {entry[0] for entry in held} >= {b"k 0", b"k 1", b"k 2"}


def test_batch_accepts_the_largest_keys_values_and_sequence_numbers(driver):
    session = driver.open()
    commands = [(Op.SET, b"k" * MAX_KEY_BYTES, b"v" * MAX_VALUE_BYTES), (Op.SET, b"", b"")]
    assert columns_of_sets(commands) is not None
    assert send(driver, session, MAX_UINT64 - 1, 0, *commands) == [(0, 1), (0, 2)]
    assert driver.set(session, MAX_UINT64, b"x", b"v") == (0, 2)


# ---- exactly once ------------------------------------------------------------------------------------------------


def groupings(rng, count):
    """Yield (first, end) slices that randomly partition range(count)."""
    first = 0
    while first < count:
        end = rng.randint(first + 1, count)
        yield first, end
        first = end


@pytest.mark.parametrize("is_mixed", [False, True], ids=["only sets", "mixed"])
def test_exactly_once__batch_retried_in_any_grouping_is_applied_once(driver, is_mixed):
    session, rng = driver.open(), random.Random(16)
    commands = [(Op.SET, b"k%d" % (at % 5), b"%d" % at) for at in range(40)]
    if is_mixed:
        commands[7::5] = [(Op.DELETE, b"k%d" % (at % 5)) for at in range(7)]
        commands[9::5] = [(Op.CAS, b"k1", b"%d" % at, b"swapped") for at in range(7)]
    answers = send(driver, session, 1, 0, *commands)
    assert all(answer[0] == ResultCode.OK for answer in answers)
    before = driver.keys(), driver.machine.revision
    for _ in range(50):
        parts = list(groupings(rng, len(commands)))
        rng.shuffle(parts)
        for first, end in parts:
            assert send(driver, session, first + 1, 0, *commands[first:end]) == answers[first:end]
    for number, (op, *arguments) in enumerate(commands, start=1):
        assert driver.command(session, number, 0, op, *arguments) == answers[number - 1]
    assert (driver.keys(), driver.machine.revision) == before


def test_free_result_slots_are_counted_once_per_batch(driver, monkeypatch):
    """Counting scans all cached results, so doing it per command would block the node for 100 ms per batch."""
    counted = []
    original = Session.free_result_slots

    def free_result_slots(session, acknowledged, wanted):
        counted.append(wanted)
        return original(session, acknowledged, wanted)

    monkeypatch.setattr(Session, "free_result_slots", free_result_slots)
    assert len(send(driver, driver.open(), 1, 0, *[(Op.DELETE, b"k")] * 9)) == 9
    assert counted == [9]
