"""The cron schedules of three Django workers, with a replaced clock."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

import zraft
from zraft.integrations.django.schedule import Entry
from zraft.recipes import Queue

pytestmark = pytest.mark.slow
ZONE = "Europe/Berlin"


def at(text):
    return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(ZONE)).timestamp()


def new_worker(expression):
    return Entry("default", "tests.unit.integrations.django.tasks.echo", expression)


def run_three_workers(site, expression, start, hours):
    """Return the local times at which tasks were enqueued. Two clocks are behind, and one worker keeps restarting."""
    site.change(TIME_ZONE=ZONE)
    steady, behind, times = new_worker(expression), new_worker(expression), []
    for now in range(int(start), int(start) + hours * 3600, 900):
        site.node.store.time_ms = 1000 * now
        before = len(site.signals)
        steady.enqueue_if_due(now)
        behind.enqueue_if_due(now - 1200)
        new_worker(expression).enqueue_if_due(now - 0.5)
        times += [f"{datetime.fromtimestamp(now, ZoneInfo(ZONE)):%d %H:%M %Z}"] * (len(site.signals) - before)
    assert site.queue.size() == len(times)
    return times


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("2027-03-27 00:00", ["27 02:30 CET", "28 03:00 CEST", "29 02:30 CEST"]),
        ("2027-10-30 00:00", ["30 02:30 CEST", "31 02:30 CEST", "01 02:30 CET"]),
    ],
)
def test_a_daily_task_runs_once_on_the_days_when_summer_time_changes(site, start, expected):
    assert run_three_workers(site, "30 2 * * *", at(start), 60) == expected


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("2027-03-28 00:45", ["00:45 CET", "01:00 CET", "03:00 CEST", "04:00 CEST", "05:00 CEST"]),
        ("2027-10-31 00:45", ["00:45 CEST", "01:00 CEST", "02:00 CEST", "02:00 CET", "03:00 CET"]),
    ],
)
def test_an_hourly_task_runs_in_every_real_hour(site, start, expected):
    assert [time[3:] for time in run_three_workers(site, "0 * * * *", at(start), 4)] == expected


@pytest.mark.parametrize(("first_look", "count"), [("02:59", 1), ("03:01", 0)])
def test_a_missed_period_is_made_up_for_an_hour(site, first_look, count):
    site.change(TIME_ZONE=ZONE)
    new_worker("0 2 * * *").enqueue_if_due(at(f"2027-06-01 {first_look}"))
    assert site.queue.size() == count


def test_a_period_is_enqueued_once_after_an_unknown_outcome(site, monkeypatch):
    put, worker, now = Queue.put, new_worker("0 * * * *"), at("2027-06-01 12:00")

    def fail(error, is_added):
        def failing(*arguments, **options):
            if is_added:
                put(*arguments, **options)
            raise error

        with monkeypatch.context() as patch:
            patch.setattr(Queue, "put", failing)
            worker.enqueue_if_due(now)

    fail(zraft.Unavailable("no leader"), is_added=False)
    fail(zraft.OutcomeUnknown("no response"), is_added=True)
    worker.enqueue_if_due(now)
    assert site.queue.size() == 1
