"""Nodes group entries differently, so `apply_all` must have exactly the effect of `apply`."""

from random import Random

import pytest

from tests.sampling import sampled
from tests.unit.statemachine.driver import chunks_of, drain
from zraft.protocol.codec import Op, pack_command
from zraft.protocol.limits import SESSION_TIMEOUT_MS
from zraft.protocol.txn_schema import Put, Transaction, fields_of_transaction
from zraft.statemachine import quota, sessions, set_groups
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.store import Store

CLIENTS = 12
OPEN = pack_command(0, 0, 0, Op.OPEN_SESSION, ())


def random_command(rng, numbers):
    """Mostly new SETs, with everything that must end a group in between."""
    session = rng.choice(list(numbers)[-CLIENTS:])
    numbers[session] += 1
    number = max(1, numbers[session] - rng.choice([0] * 12 + [1, 3]))
    key, lease = b"%d" % rng.randrange(30), rng.randint(1, 3)
    others = [
        (Op.SET, (key, "not bytes")),
        (Op.CAS, (key, b"as many fields as a SET")),
        (Op.DELETE, (key,)),
        (Op.GRANT, (lease, 1000, True)),
        (Op.TRANSACTION, fields_of_transaction(Transaction((), (Put(key, b"", lease),), ()))),
    ]
    op, arguments = rng.choice(others) if rng.random() < 0.2 else (Op.SET, (key, bytes(rng.randrange(600))))
    return pack_command(session, number, rng.choice([0, number - 1]), op, arguments)


def observed(machine):
    runs = [run._replace(replaced=tuple(run.replaced)) for run in machine.history._runs[-20:]]
    return machine.state_hash, machine.store_bytes, machine.commands, runs, machine._store.excess_bytes


@pytest.mark.sample(6)
@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(24), [0, 3, 6, 7]))
def test_groups_have_the_effect_of_single_entries(seed, monkeypatch):
    for module in (sessions, set_groups):
        monkeypatch.setattr(module, "MAX_CACHED_RESULTS", 4)
    monkeypatch.setattr(quota, "MIN_RESULT_CACHE_BYTES", 10**6 if seed % 2 else 0)
    sizes, commit_sets = [], Store.commit_sets
    monkeypatch.setattr(Store, "commit_sets", lambda *given: sizes.append(len(given[2])) or commit_sets(*given))
    rng, level, numbers, time_ms = Random(seed), min(3, 1 + seed // 3), {}, 1000
    machines = single, grouped = StateMachine(20_000), StateMachine(20_000)
    for machine in machines:
        machine.skip(1, time_ms, level)
    for _ in range(15):
        quota_bytes = rng.choice([0, 10_000, 16_000, 24_000]) * (level == 3)
        for machine in machines:
            machine.set_quota(quota_bytes)
            machine.apply_all(time_ms, [OPEN] * 6)
        numbers |= {single.last_applied - back: 0 for back in range(6)}
        before, snapshot = chunks_of(single), grouped.freeze()
        for _ in range(12):
            time_ms += rng.choice([-5, 0, 20, 400] * 3 + [SESSION_TIMEOUT_MS // 3])
            commands = [random_command(rng, numbers) for _ in range(rng.randint(1, 10))]
            results = [single.apply(single.last_applied + 1, time_ms, data) for data in commands]
            assert grouped.apply_all(time_ms, commands) == results
            assert observed(grouped) == observed(single)
        assert drain(snapshot) == before
    assert chunks_of(grouped) == chunks_of(single)
    assert max(sizes) > 3
