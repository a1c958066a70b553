"""The clock of the tests that must pass on a busy machine."""

from tests import patience


def test_the_clock_barely_advances_in_a_stall_but_never_repeats_a_reading(monkeypatch):
    monkeypatch.setattr(patience, "monotonic", iter([1000.0, 1001.0, 1001.00001]).__next__)
    clock = patience.StallFreeClock()
    assert 1000 < clock.monotonic() < clock.monotonic() < 1000.01
