"""The order of events in the virtual-time scheduler, and the limit on their number."""

import pytest

from zraft.sim.scheduler import Scheduler
from zraft.sim.violation import Violation


def test_events_run_in_time_order_then_in_insertion_order():
    scheduler, seen = Scheduler(), []
    for time_us, name in ((30, "c"), (10, "a"), (30, "d"), (20, "b")):
        scheduler.at(time_us, lambda argument: seen.append((scheduler.now_us, argument)), name)
    scheduler.run_until(29)
    assert seen == [(10, "a"), (20, "b")] and scheduler.now_us == 29
    scheduler.run_until(100)
    assert seen[2:] == [(30, "c"), (30, "d")] and scheduler.events == 4


def test_event_scheduled_in_the_past_runs_now():
    scheduler, seen = Scheduler(), []
    scheduler.run_until(50)
    scheduler.at(10, lambda argument: seen.append(scheduler.now_us), None)
    scheduler.run_until(50)
    assert seen == [50]


@pytest.mark.parametrize(("delay_us", "copies"), [(0, 1), (1, 2), (1_000, 600)], ids=["loop", "doubling", "backlog"])
def test_runaway_events_are_a_violation(monkeypatch, delay_us, copies):
    monkeypatch.setattr("zraft.sim.scheduler.MAX_EVENTS", 1_000)
    scheduler = Scheduler()

    def retry():
        assert scheduler.events <= 1_000
        for _ in range(copies):
            scheduler.at(scheduler.now_us + delay_us, retry)

    for _ in range(3):
        scheduler.at(0, retry)
    with pytest.raises(Violation, match="number of events is bounded.*retry"):
        scheduler.run_until(100)


def test_the_limit_on_events_does_not_limit_the_length_of_a_run(monkeypatch):
    monkeypatch.setattr("zraft.sim.scheduler.MAX_EVENTS", 10)
    scheduler = Scheduler()
    for time_us in range(100):
        scheduler.at(time_us, lambda: None)
        scheduler.run_until(time_us)
    assert scheduler.events == 100
