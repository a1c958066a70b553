"""The costs of commands, the fair queue against a reference model, and the size of the window."""

from random import Random
from types import SimpleNamespace

import pytest

from tests.sampling import sampled
from zraft import txn
from zraft.client.txn import transaction
from zraft.flow.costs import (
    COMMAND_UNITS,
    ENTRY_UNITS,
    KEY_UNITS,
    LOGGED_BYTES_PER_UNIT,
    OPERATION_UNITS,
    SCAN_UNITS,
    Estimate,
    estimate,
)
from zraft.flow.limits import (
    LIGHT_COST,
    LIGHT_RENEWAL_COST,
    MAX_FIRST_COST,
    MAX_WRITE_QUEUING_MS,
    MAX_WRITE_WINDOW,
    MIN_WRITE_WINDOW,
    WRITE_QUANTUM,
)
from zraft.flow.scheduler import WriteScheduler
from zraft.flow.windows import WriteWindow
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
    "renewal": ([(Op.RENEW, (1, 2, 3, 4, 5, 6, 7))], 7 * KEY_UNITS),
    "renewals": ([(Op.RENEW, (1, 2)), (Op.RENEW, (3, 4, 5))], 5 * KEY_UNITS),
    "longer first branch": ([as_command([IS_SET] * 3, [PUT, txn.put("b", "")], [PUT])], 5 * OPERATION_UNITS),
    "longer second branch": ([as_command([IS_SET], [PUT], [txn.delete("a")] * 5)], 6 * OPERATION_UNITS),
    "nested": ([as_command([], [txn.txn([IS_SET], [PUT, txn.put("b", "")])])], 4 * OPERATION_UNITS),
    "one key": ([as_command([], [txn.range(txn.key("a"))])], OPERATION_UNITS),
    "count": ([as_command([], [txn.range("a", limit=0)])], OPERATION_UNITS),
    "limited read": ([as_command([], [txn.range("a", limit=13)])], OPERATION_UNITS + 13 * KEY_UNITS),
    "filtered read": ([as_command([], [txn.range("a", limit=1, where=[txn.entry.version > 1])])], SCAN_UNITS),
    "empty range": ([(Op.TRANSACTION, (), ((2, b"b", b"a", False),), ())], SCAN_UNITS),
    "several scans": ([as_command([], [txn.range("a"), txn.range("b")])] * 2, SCAN_UNITS),
    "mixed batch": ([(Op.SET, b"k", b""), as_command([], [PUT]), (Op.RENEW, (1,))] * 3, 3 * OPERATION_UNITS),
}


@pytest.mark.parametrize("header", [b"", Permissions("app", (b"a",), ()).header], ids=["unrestricted", "restricted"])
@pytest.mark.parametrize("name", COSTS)
def test_the_cost_is_the_sum_of_the_entry_its_bytes_its_commands_and_their_work(name, header):
    commands, work = COSTS[name]
    bodies = [pack_batch(1, 1, 0, commands)]
    if len(commands) == 1:
        bodies.append(pack_command(1, 1, 0, commands[0][0], commands[0][1:]))
    for body in (header + each for each in bodies):
        cost = ENTRY_UNITS + len(body) // LOGGED_BYTES_PER_UNIT + len(commands) * COMMAND_UNITS + work
        is_renewal = name.startswith("renewal")
        assert estimate(body) == Estimate(cost, is_renewal, may_wait=is_renewal)
        assert type(estimate(body).cost) is int


def test_the_highest_valid_compaction_of_a_batch_is_reported():
    others = [(Op.FORGET, 90, 91), (Op.REVOKE, 92), (Op.FORGET, "93"), (Op.FORGET,), (Op.FORGET + 1, 94)]
    assert estimate(pack_batch(1, 1, 0, [(Op.FORGET, 7), (Op.FORGET, 8), (Op.FORGET, 6), *others])).compacts_to == 8


# ---- the queue -----------------------------------------------------------------------------------------------------


class FairQueue:
    """The rules in the docstring of `scheduler`, with all totals recomputed from a list of commands."""

    def __init__(self, size):
        self.size, self.commands, self.slots = size, {}, []  # [lane, cost spent]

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
        self.commands[token] = command = SimpleNamespace(token=token, lane=lane, cost=cost, occupied=0, sent_ms=None)
        is_light = before + cost <= (LIGHT_RENEWAL_COST if lane[1] else LIGHT_COST)
        if is_light and all(each.lane != lane for each in queued):
            self.send(command, 0, now_ms)
        elif not queued and self.in_flight() < self.size:
            self.send(command, cost, now_ms)
        else:
            self.slots = [slot for slot in self.slots if any(each.lane == slot[0] for each in queued)]
            if all(each != lane for each, _ in self.slots):
                self.slots.append([lane, cost if before else min(cost, MAX_FIRST_COST)])
        return command.sent_ms is not None

    def take_due(self, now_ms):
        while self.queued() and self.in_flight() < self.size:
            lane, spent = self.slots.pop(0)
            commands = [each for each in self.queued() if each.lane == lane]
            if commands and spent >= WRITE_QUANTUM:
                self.slots.append([lane, spent - WRITE_QUANTUM])
            elif commands:
                self.slots.insert(0, [lane, spent + commands[0].cost])
                self.send(commands[0], commands[0].cost, now_ms)
                yield commands[0].token


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(12), every=3))
def test_the_scheduler_agrees_with_a_reference_model(seed):
    rng, writes, model, samples, expected = Random(seed), WriteScheduler(), FairQueue(10_000), [], []
    writes.window = SimpleNamespace(size=model.size, on_applied=lambda *sample: samples.append(sample))
    costs = [1, 1, LIGHT_COST // 2, LIGHT_COST - 1, LIGHT_COST, LIGHT_RENEWAL_COST]
    costs += [WRITE_QUANTUM, 5_000, 5_000, MAX_FIRST_COST - 1, MAX_FIRST_COST, 3 * MAX_FIRST_COST]
    for token in range(600):
        now_ms, action = token // 8, rng.random()
        if action < (0.55 if token % 100 < 50 else 0.15):
            connection, is_renewal, cost = bytes([rng.randrange(4)]), rng.random() < 0.3, rng.choice(costs)
            body = Estimate(cost, is_renewal)
            is_light = is_renewal and model.cost((connection, True)) + cost <= LIGHT_RENEWAL_COST
            assert writes.is_light_renewal(connection, body) == is_light
            assert writes.add(connection, token, body, now_ms) == model.add(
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
        assert (len(writes.queued), writes.load) == (len(model.queued()), len(model.commands) - len(model.queued()))
    assert samples == expected


def order_after_bulk(cost):
    """Return the tokens in log order. Four lanes have a backlog of large commands, and 100 is a newcomer's."""
    writes, large = WriteScheduler(), Estimate(2 * MAX_FIRST_COST)
    sent = [token for token in range(100) if writes.add(bytes([token % 4]), token, large, 0)]
    assert not writes.add(b"newcomer", 100, Estimate(cost), 0)
    for token in sent:
        writes.remove(token)
        sent.extend(writes.take_due(0))
    return sent


def test_a_cheap_command_overtakes_expensive_ones():
    assert order_after_bulk(LIGHT_COST + 1).index(100) == 1


def test_the_first_scan_of_a_connection_waits_for_one_round_at_most():
    assert 1 < order_after_bulk(SCAN_UNITS).index(100) <= 1 + 4


# ---- the window ----------------------------------------------------------------------------------------------------

IDLE_MS, START_MS, PERIOD_MS = 7, 10_007, WriteWindow.PERIOD_MS
TARGET_MS = 2 * IDLE_MS + MAX_WRITE_QUEUING_MS


def window_of(size):
    """Return a window that has measured the idle latency at `START_MS`."""
    window = WriteWindow()
    window.on_applied(0, 0, START_MS - IDLE_MS, START_MS)
    assert window.size == MIN_WRITE_WINDOW
    window.size = size
    return window


def size_after(window, latency_ms, at_ms=1000, in_flight=1, cost=0):
    window.on_applied(cost, in_flight, START_MS + at_ms - latency_ms, START_MS + at_ms)
    assert type(window.size) is int
    return window.size


@pytest.mark.parametrize(
    ("size", "in_flight", "latency_ms", "expected"),
    [
        pytest.param(150_000, 150_000, TARGET_MS, 150_000, id="at the target"),
        pytest.param(150_000, 200_000, TARGET_MS, 200_000, id="more was sustained"),
        pytest.param(150_000, 150_000, 19, 150_000 * TARGET_MS // 19, id="grows in proportion"),
        pytest.param(150_000, 150_000, IDLE_MS, 300_000, id="at most doubles"),
        pytest.param(150_000, 150_000, 0, 300_000, id="no measurable latency"),
        pytest.param(150_000, 75_001, IDLE_MS, 150_002, id="over half used"),
        pytest.param(150_000, 50_000, IDLE_MS, 150_000, id="mostly unused"),
        pytest.param(150_000, 80_000, TARGET_MS, 150_000, id="does not shrink below the target"),
        pytest.param(MAX_WRITE_WINDOW - 1, MAX_WRITE_WINDOW, IDLE_MS, MAX_WRITE_WINDOW, id="maximum"),
        pytest.param(150_001, 1, TARGET_MS + 1, 150_001 * TARGET_MS // (TARGET_MS + 1), id="shrinks in proportion"),
        pytest.param(150_000, 1, 900, MIN_WRITE_WINDOW, id="minimum"),
        pytest.param(1, 2, IDLE_MS, MIN_WRITE_WINDOW, id="recovers from a probe"),
    ],
)
def test_the_window_follows_the_latency(size, in_flight, latency_ms, expected):
    assert size_after(window_of(size), latency_ms, in_flight=in_flight) == expected


def test_commands_that_were_sent_before_the_window_shrank_do_not_shrink_it_again():
    window = window_of(400_000)
    assert size_after(window, 2 * TARGET_MS, 1000) == 200_000
    assert size_after(window, 2 * TARGET_MS, 999 + 2 * TARGET_MS) == 200_000
    assert size_after(window, 2 * TARGET_MS, 1000 + 2 * TARGET_MS) == 100_000
    assert size_after(window, 2 * TARGET_MS, 1500) == 50_000


@pytest.mark.parametrize(
    ("size", "at_ms", "expected"),
    [
        (MIN_WRITE_WINDOW, PERIOD_MS - 1, MIN_WRITE_WINDOW),
        (MIN_WRITE_WINDOW, PERIOD_MS, 1),
        (MIN_WRITE_WINDOW + 1, PERIOD_MS, MIN_WRITE_WINDOW),
        (1, PERIOD_MS + 1, 1),
    ],
)
def test_a_slow_minimal_window_lets_one_command_run_alone_after_a_period(size, at_ms, expected):
    assert size_after(window_of(size), 100, at_ms) == expected


def target_ms_of(window, at_ms):
    window.size = 1000 * 1000
    return size_after(window, 1000, at_ms) // 1000


def test_a_lower_idle_latency_counts_at_once_and_for_two_periods():
    window = window_of(MIN_WRITE_WINDOW)
    size_after(window, 3, 100)
    size_after(window, 5, 200)
    assert target_ms_of(window, 1500) == 2 * 3 + MAX_WRITE_QUEUING_MS
    for period, idle_ms in enumerate([3, 9, 9], 1):
        size_after(window, 9, period * PERIOD_MS, in_flight=50, cost=50)
        assert target_ms_of(window, period * PERIOD_MS + 1500) == 2 * idle_ms + MAX_WRITE_QUEUING_MS


@pytest.mark.parametrize(
    ("in_flight", "cost", "idle_ms"),
    [
        (SCAN_UNITS - 1, SCAN_UNITS - 1, 9),
        (SCAN_UNITS, SCAN_UNITS, IDLE_MS),
        (SCAN_UNITS + 1, SCAN_UNITS + 1, IDLE_MS),
        (51, 50, IDLE_MS),
    ],
)
def test_only_a_short_command_that_ran_alone_raises_the_idle_latency(in_flight, cost, idle_ms):
    window = window_of(MIN_WRITE_WINDOW)
    for period in (1, 2):
        size_after(window, 9, period * (PERIOD_MS + 1), in_flight, cost)
    assert target_ms_of(window, 3 * PERIOD_MS) == 2 * idle_ms + MAX_WRITE_QUEUING_MS
