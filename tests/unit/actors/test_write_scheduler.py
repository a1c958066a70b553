"""The costs of commands, the fair queue against a reference model, and the size of the window."""

from random import Random
from types import SimpleNamespace

import pytest

from zraft import txn
from zraft.actors.frontend import scheduler
from zraft.actors.frontend.costs import (
    BYTES_PER_COST,
    COMMAND_COST,
    ENTRY_COST,
    KEY_COST,
    OPERATION_COST,
    SCAN_COST,
    estimate,
)
from zraft.actors.frontend.scheduler import LIGHT_COST, LIGHT_RENEWAL_COST, MAX_FIRST_COST, WriteScheduler
from zraft.actors.frontend.window import MAX_QUEUED_MS, MAX_WINDOW, MIN_WINDOW, PERIOD_MS, Window
from zraft.client.txn import transaction
from zraft.protocol.codec import Op, pack_batch, pack_command
from zraft.protocol.permissions import Permissions

# ---- costs ---------------------------------------------------------------------------------------------------------

PUT, IS_SET = txn.put("a", bytes(100)), txn.key("a").version > 0


def as_command(comparisons, then, otherwise=()):
    return Op.TRANSACTION, *transaction(txn.txn(comparisons, then, otherwise)).arguments


COSTS = {
    "set": ([(Op.SET, b"k", bytes(1000))], 0),
    "delete": ([(Op.DELETE, b"k")], 0),
    "sets": ([(Op.SET, b"k", b"")] * 7, 0),
    "renewal": ([(Op.RENEW, (1, 2, 3, 4, 5, 6, 7))], 7 * KEY_COST),
    "renewals": ([(Op.RENEW, (1, 2)), (Op.RENEW, (3, 4, 5))], 5 * KEY_COST),
    "longer first branch": ([as_command([IS_SET] * 3, [PUT, txn.put("b", "")], [PUT])], 5 * OPERATION_COST),
    "longer second branch": ([as_command([IS_SET], [PUT], [txn.delete("a")] * 5)], 6 * OPERATION_COST),
    "nested": ([as_command([], [txn.txn([IS_SET], [PUT, txn.put("b", "")])])], 4 * OPERATION_COST),
    "one key": ([as_command([], [txn.range(txn.key("a"))])], OPERATION_COST),
    "count": ([as_command([], [txn.range("a", limit=0)])], OPERATION_COST),
    "limited read": ([as_command([], [txn.range("a", limit=13)])], OPERATION_COST + 13 * KEY_COST),
    "filtered read": ([as_command([], [txn.range("a", limit=1, where=[txn.entry.version > 1])])], SCAN_COST),
    "empty range": ([(Op.TRANSACTION, (), ((2, b"b", b"a", False),), ())], SCAN_COST),
    "several scans": ([as_command([], [txn.range("a"), txn.range("b")])] * 2, SCAN_COST),
    "mixed batch": ([(Op.SET, b"k", b""), as_command([], [PUT]), (Op.RENEW, (1,))] * 3, 3 * OPERATION_COST),
}


@pytest.mark.parametrize("header", [b"", Permissions("app", (b"a",), ()).header], ids=["unrestricted", "restricted"])
@pytest.mark.parametrize("name", COSTS)
def test_the_cost_is_the_sum_of_the_entry_its_bytes_its_commands_and_their_work(name, header):
    commands, work = COSTS[name]
    bodies = [pack_batch(1, 1, 0, commands)]
    if len(commands) == 1:
        bodies.append(pack_command(1, 1, 0, commands[0][0], commands[0][1:]))
    for body in (header + each for each in bodies):
        cost = ENTRY_COST + len(body) // BYTES_PER_COST + len(commands) * COMMAND_COST + work
        assert estimate(body) == (cost, name.startswith("renewal"), None)
        assert type(estimate(body)[0]) is int


def test_the_highest_valid_compaction_of_a_batch_is_reported():
    others = [(Op.FORGET, 90, 91), (Op.REVOKE, 92), (Op.FORGET, "93"), (Op.FORGET,), (Op.FORGET + 1, 94)]
    assert estimate(pack_batch(1, 1, 0, [(Op.FORGET, 7), (Op.FORGET, 8), (Op.FORGET, 6), *others]))[2] == 8


# ---- the queue -----------------------------------------------------------------------------------------------------


class FairQueue:
    """The rules in the docstring of `scheduler`, with all totals recomputed from a list of commands."""

    def __init__(self, size):
        self.size, self.commands, self.deadlines, self.virtual_time = size, {}, {}, 0

    def cost(self, lane):
        return sum(each.cost for each in self.commands.values() if each.lane == lane)

    def queued(self):
        return [each for each in self.commands.values() if each.sent_ms is None]

    def in_flight(self):
        return sum(each.occupied for each in self.commands.values())

    def send(self, command, occupied, now_ms):
        command.occupied, command.sent_ms = occupied, now_ms
        command.in_flight = self.in_flight()

    def add(self, token, lane, cost, now_ms):
        before, queued = self.cost(lane), self.queued()
        if not before:
            self.deadlines[lane] = 0
        self.commands[token] = command = SimpleNamespace(token=token, lane=lane, cost=cost, occupied=0, sent_ms=None)
        is_light = before + cost <= (LIGHT_RENEWAL_COST if lane[1] else LIGHT_COST)
        if is_light and all(each.lane != lane for each in queued):
            self.send(command, 0, now_ms)
        elif not queued and self.in_flight() < self.size:
            self.send(command, cost, now_ms)
        else:
            charge = cost if before else min(cost, MAX_FIRST_COST)
            self.deadlines[lane] = command.deadline = max(self.deadlines[lane], self.virtual_time) + charge
        return command.sent_ms is not None

    def take_due(self, now_ms):
        for command in sorted(self.queued(), key=lambda each: (each.deadline, each.token)):
            if self.in_flight() < self.size:
                self.virtual_time = command.deadline
                self.send(command, command.cost, now_ms)
                yield command.token, 1, (command.cost, command.lane[1], None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_scheduler_agrees_with_a_reference_model(monkeypatch, seed):
    monkeypatch.setattr(scheduler, "estimate", lambda body: body)
    rng, writes, model, samples, expected = Random(seed), WriteScheduler(), FairQueue(2000), [], []
    writes.window = SimpleNamespace(size=model.size, on_applied=lambda *sample: samples.append(sample))
    costs = [1, 1, LIGHT_COST // 2, LIGHT_COST - 1, LIGHT_COST, 1000, 1000, 1999, 2000, 3000, LIGHT_RENEWAL_COST]
    for token in range(600):
        now_ms, action = token // 8, rng.random()
        if action < (0.55 if token % 100 < 50 else 0.15):
            connection, is_renewal, cost = bytes([rng.randrange(4)]), rng.random() < 0.3, rng.choice(costs)
            body = cost, is_renewal, None
            is_light = is_renewal and model.cost((connection, True)) + cost <= LIGHT_RENEWAL_COST
            assert writes.is_light_renewal(connection, body) == is_light
            assert writes.add(connection, token, 1, body, now_ms) == model.add(
                token, (connection, is_renewal), cost, now_ms
            )
        elif action < 0.7:
            assert list(writes.take_due(now_ms)) == list(model.take_due(now_ms))
        elif action < 0.97:
            removed, applied_ms = rng.choice([-1, *model.commands]), rng.choice([None, now_ms, now_ms])
            writes.remove(removed, applied_ms)
            command = model.commands.pop(removed, None)
            if command and None not in (command.sent_ms, applied_ms):
                sample = command.occupied, command.in_flight, command.sent_ms, applied_ms
                expected += [sample] * (expected[-1:] != [sample])
        else:
            writes.remove_sent_before(now_ms - 1)
            model.commands = {
                key: each for key, each in model.commands.items() if each.sent_ms is None or each.sent_ms >= now_ms - 1
            }
        assert (len(writes.queued), writes.released) == (len(model.queued()), len(model.commands) - len(model.queued()))
    assert samples == expected


def test_the_light_commands_of_one_batch_are_one_latency_sample():
    writes, samples = WriteScheduler(), []
    writes.window.on_applied = lambda *sample: samples.append(sample)
    for token in range(3):
        writes.add(bytes([token]), token, 1, pack_command(1, 1, 0, Op.DELETE, (b"k",)), 10)
    for token in range(3):
        writes.remove(token, 13)
    assert samples == [(0, 0, 10, 13)]


# ---- the window ----------------------------------------------------------------------------------------------------

IDLE_MS, START_MS = 7, 10_007
TARGET_MS = 2 * IDLE_MS + MAX_QUEUED_MS


def window_of(size):
    """Return a window that has measured the idle latency at `START_MS`."""
    window = Window()
    window.on_applied(0, 0, START_MS - IDLE_MS, START_MS)
    assert window.size == MIN_WINDOW
    window.size = size
    return window


def size_after(window, latency_ms, at_ms=1000, in_flight=1, cost=0):
    window.on_applied(cost, in_flight, START_MS + at_ms - latency_ms, START_MS + at_ms)
    assert type(window.size) is int
    return window.size


@pytest.mark.parametrize(
    ("size", "in_flight", "latency_ms", "expected"),
    [
        pytest.param(30_000, 30_000, TARGET_MS, 30_000, id="at the target"),
        pytest.param(30_000, 40_000, TARGET_MS, 40_000, id="more was sustained"),
        pytest.param(30_000, 30_000, 19, 30_000 * TARGET_MS // 19, id="grows in proportion"),
        pytest.param(30_000, 30_000, IDLE_MS, 60_000, id="at most doubles"),
        pytest.param(30_000, 30_000, 0, 60_000, id="no measurable latency"),
        pytest.param(30_000, 15_001, IDLE_MS, 30_002, id="over half used"),
        pytest.param(30_000, 10_000, IDLE_MS, 30_000, id="mostly unused"),
        pytest.param(30_000, 16_000, TARGET_MS, 30_000, id="does not shrink below the target"),
        pytest.param(MAX_WINDOW - 1, MAX_WINDOW, IDLE_MS, MAX_WINDOW, id="maximum"),
        pytest.param(30_001, 1, TARGET_MS + 1, 30_001 * TARGET_MS // (TARGET_MS + 1), id="shrinks in proportion"),
        pytest.param(30_000, 1, 900, MIN_WINDOW, id="minimum"),
        pytest.param(1, 2, IDLE_MS, MIN_WINDOW, id="recovers from a probe"),
    ],
)
def test_the_window_follows_the_latency(size, in_flight, latency_ms, expected):
    assert size_after(window_of(size), latency_ms, in_flight=in_flight) == expected


def test_commands_that_were_sent_before_the_window_shrank_do_not_shrink_it_again():
    window = window_of(80_000)
    assert size_after(window, 2 * TARGET_MS, 1000) == 40_000
    assert size_after(window, 2 * TARGET_MS, 999 + 2 * TARGET_MS) == 40_000
    assert size_after(window, 2 * TARGET_MS, 1000 + 2 * TARGET_MS) == 20_000
    assert size_after(window, 2 * TARGET_MS, 1500) == 10_000


@pytest.mark.parametrize(
    ("size", "at_ms", "expected"),
    [
        (MIN_WINDOW, PERIOD_MS - 1, MIN_WINDOW),
        (MIN_WINDOW, PERIOD_MS, 1),
        (MIN_WINDOW + 1, PERIOD_MS, MIN_WINDOW),
        (1, PERIOD_MS + 1, 1),
    ],
)
def test_a_slow_minimal_window_lets_one_command_run_alone_after_a_period(size, at_ms, expected):
    assert size_after(window_of(size), 100, at_ms) == expected


def target_ms_of(window, at_ms):
    window.size = 1000 * 1000
    return size_after(window, 1000, at_ms) // 1000


def test_a_lower_idle_latency_counts_at_once_and_for_two_periods():
    window = window_of(MIN_WINDOW)
    size_after(window, 3, 100)
    size_after(window, 5, 200)
    assert target_ms_of(window, 1500) == 2 * 3 + MAX_QUEUED_MS
    for period, idle_ms in enumerate([3, 9, 9], 1):
        size_after(window, 9, period * PERIOD_MS, in_flight=50, cost=50)
        assert target_ms_of(window, period * PERIOD_MS + 1500) == 2 * idle_ms + MAX_QUEUED_MS


@pytest.mark.parametrize(
    ("in_flight", "cost", "idle_ms"),
    [
        (SCAN_COST - 1, SCAN_COST - 1, 9),
        (SCAN_COST, SCAN_COST, IDLE_MS),
        (SCAN_COST + 1, SCAN_COST + 1, IDLE_MS),
        (51, 50, IDLE_MS),
    ],
)
def test_only_a_short_command_that_ran_alone_raises_the_idle_latency(in_flight, cost, idle_ms):
    window = window_of(MIN_WINDOW)
    for period in (1, 2):
        size_after(window, 9, period * (PERIOD_MS + 1), in_flight, cost)
    assert target_ms_of(window, 3 * PERIOD_MS) == 2 * idle_ms + MAX_QUEUED_MS
