"""The order of jobs when a producer's clock changes."""

from types import SimpleNamespace

import pytest

from zraft.recipes.queue import layout
from zraft.recipes.queue.layout import Layout

SECOND_NS = 10**9


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(ns=1_767_000_000 * SECOND_NS, time_ns=lambda: clock.ns)
    monkeypatch.setattr(layout, "time", clock)
    return clock


@pytest.mark.parametrize("step_seconds", [0, 1, 50])
def test_a_producer_keeps_its_order_if_its_clock_stands_still_or_is_adjusted(clock, step_seconds):
    producer = Layout(b"jobs")
    first = producer.new_name()
    clock.ns -= step_seconds * SECOND_NS
    names = [first, *(producer.new_name() for _ in range(20))]
    assert names == sorted(names)


def test_a_wrong_time_does_not_outlast_its_correction(clock):
    producer = Layout(b"jobs")
    clock.ns += 3600 * SECOND_NS
    producer.new_name()
    clock.ns -= 3600 * SECOND_NS
    assert layout.seconds_until_due(producer.new_name()) == 0
    assert layout.seconds_until_due(producer.later_position(producer.new_name(), 5)) == pytest.approx(5)
