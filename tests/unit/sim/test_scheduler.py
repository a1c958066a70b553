"""The order of events in the virtual-time scheduler."""

from zraft.sim.scheduler import Scheduler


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
