"""Load generation against a fake store with scripted delays."""

import json

import pytest

from zraft.bench import page, report
from zraft.bench.load import TIMEOUT_SECONDS, Load, Outcome, Plan, key_of
from zraft.bench.run import Measured, Workload
from zraft.cli.bench import MAX_KEYS
from zraft.errors import OutcomeUnknown, Unavailable

PLAN = Plan(("tcp://127.0.0.1:1",), 1.0, 4, 0.0, 100, 256, 2.0, 1.0, 0, 1, seed=1)
START = 100.0


class FakeStore:
    """Completes each operation at the virtual time that `served_at` returns."""

    def __init__(self, served_at):
        self.now = START
        self.served_at = served_at
        self.open = []
        self.requests = []
        self.most_open = 0

    def submit(self, request, deadline, on_done):
        assert deadline == self.now + TIMEOUT_SECONDS
        self.requests.append(request)
        self.open.append((self.served_at(self.now), on_done))
        self.most_open = max(self.most_open, len(self.open))

    def run(self, plan, error=None, error_from=START):
        """Run the load to its end, in steps of a millisecond."""
        load = Load(plan, self, lambda: self.now)
        load.begin(START)
        while not load.is_done(self.now):
            load.send_due(self.now)
            self.now += 0.001
            due = [on_done for at, on_done in self.open if at <= self.now]
            self.open = [(at, on_done) for at, on_done in self.open if at > self.now]
            for on_done in due:
                on_done(1, error if self.now >= error_from else None)
        return load.outcome


def stalls(now):
    """Respond in 1 ms, except for a stall from 2 s to 2.5 s (1 s to 1.5 s after the warm-up)."""
    return START + 2.5 if START + 2.0 <= now < START + 2.5 else now + 0.001


def ten_ms(now):
    return now + 0.0099


def test_a_closed_loop_keeps_a_fixed_number_in_flight():
    store = FakeStore(ten_ms)
    load = store.run(PLAN)
    assert store.most_open == PLAN.in_flight
    latencies = load.latencies["put"]
    assert latencies.count == load.completed + PLAN.in_flight
    assert abs(load.completed - PLAN.in_flight * PLAN.duration_s / 0.010) <= PLAN.in_flight
    assert 9_500 <= latencies.quantile_us(0.5) <= 10_500
    assert sorted(load.seconds) == [0, 1]
    assert not load.latencies["get"].count


def test_an_open_loop_keeps_its_schedule_during_a_stall():
    store = FakeStore(stalls)
    load = store.run(PLAN._replace(rate=1000.0))
    assert len(store.requests) == 3000
    assert load.latencies["put"].count == 2000, "the warm-up is not counted"
    # A quarter of the operations were due while the store stalled, and waited for 250 ms on average.
    assert 62_000 < load.latencies["put"].mean_us() < 65_000
    assert 480_000 < load.latencies["put"].quantile_us(0.999) <= 500_000
    assert load.latencies["put"].quantile_us(0.7) < 5_000


def test_latency_is_measured_from_the_scheduled_time():
    """Otherwise the client's own delay would be hidden (coordinated omission)."""
    store = FakeStore(lambda now: now)
    load = Load(PLAN._replace(rate=1000.0, warm_up_s=0.0), store, lambda: store.now)
    load.begin(START)
    store.now = START + 1.0
    load.send_due(store.now)
    for _, on_done in store.open:
        on_done(1, None)
    assert 999 <= load.outcome.latencies["put"].count <= 1001
    assert abs(load.outcome.latencies["put"].mean_us() - 500_000) < 2_000


def test_clients_are_staggered():
    stores = [FakeStore(ten_ms) for _ in range(2)]
    for number, store in enumerate(stores):
        store.run(PLAN._replace(rate=50.0, client=number, clients=2))
        assert len(store.requests) == 150
    assert stores[0].requests[0].arguments != stores[1].requests[0].arguments, "each draws keys of its own"


def test_failed_operations_count_toward_latency():
    outcome = Outcome()
    sent = json.dumps(FakeStore(ten_ms).run(PLAN, OutcomeUnknown("set: no answer")).as_json())
    outcome.add(Outcome.from_json(json.loads(sent)))
    assert outcome.completed == 0
    assert {second for second, _ in outcome.failures} == {0, 1}
    assert sum(outcome.errors.values()) == outcome.latencies["put"].count > 0
    assert list(outcome.errors) == ["OutcomeUnknown: set: no answer"]


def measure_outage(rate, error):
    """Measure 3 s. A request that is sent after the first 1.45 s ends at its timeout, with `error`."""
    store = FakeStore(lambda now: now + (0.01 if now < START + 2.45 else TIMEOUT_SECONDS))
    sent = json.dumps(store.run(PLAN._replace(rate=rate, duration_s=3.0), error, START + 5).as_json())
    outcome = Outcome()
    outcome.add(Outcome.from_json(json.loads(sent)))
    return Measured(Workload("put", 1.0, 4, 1, rate, 100, 256, 3.0, 1.0), outcome, 3.0, {}, [], 0.0, (None, None))


def test_a_closed_loop_counts_failures_after_the_end():
    outcome = measure_outage(0.0, OutcomeUnknown("timeout")).outcome
    assert outcome.errors == {"OutcomeUnknown: timeout": PLAN.in_flight}
    assert outcome.latencies["put"].max_us == pytest.approx(5_000_000, rel=0.01)


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (OutcomeUnknown("timeout"), [(10, 0, 0), (5, 5, 0), (0, 10, 0)]),
        (Unavailable("no leader"), [(10, 0, 0), (5, 0, 5), (0, 0, 10)]),
        (None, [(10, 0, 0), (5, 0, 0), (0, 0, 0)]),
    ],
)
def test_seconds_and_plots_separate_successes_from_failures(error, counts):
    measured = measure_outage(10.0, error)
    seconds = report.seconds_of(measured)
    assert [(second.ok, second.unknown, second.fail) for second in seconds] == counts
    assert (seconds[-1].max_ms is None) == (error is not None)
    html = page.render(measured, {})
    assert html.count('<rect fill="var(--ok)"') == 2
    assert html.count("<rect fill=") == (4 if error else 2)


@pytest.mark.slow
def test_a_mixed_load_draws_from_all_keys():
    store = FakeStore(ten_ms)
    load = store.run(PLAN._replace(put_share=0.25, in_flight=64))
    puts, gets = load.latencies["put"].count, load.latencies["get"].count
    assert 0.22 < puts / (puts + gets) < 0.28
    written = {request.arguments[0] for request in store.requests if request.name == "set"}
    assert written == {key_of(number) for number in range(PLAN.keys)}


def test_clients_fill_the_key_space_together():
    filled = set()
    for client in range(3):
        load = Load(PLAN._replace(client=client, clients=3), FakeStore(ten_ms), lambda: 0.0)
        filled |= {request.arguments[0] for request in load.fill()}
    assert filled == {key_of(number) for number in range(PLAN.keys)}


def test_keys_have_one_size():
    assert {len(key_of(number)) for number in (0, MAX_KEYS - 1)} == {16}
