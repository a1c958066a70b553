"""Which actors count as stalled."""

import pytest

from tests.unit.fake_bus import FakeContext
from zraft.bus.watchdog import MIN_STALL_MS, PROBE_INTERVAL_MS, Watchdog
from zraft.messages import HostBusy, Probe, ProbeResponse

CHECKS = MIN_STALL_MS // PROBE_INTERVAL_MS


@pytest.fixture
def bus():
    return FakeContext("supervisor")


@pytest.fixture
def watchdog(bus):
    watchdog = Watchdog(bus, {"applier": "silent", "consensus": "healthy"}, MIN_STALL_MS)
    watchdog.check()
    return watchdog


def check(watchdog, times=1):
    for _ in range(times):
        watchdog.on_probe_response("healthy", ProbeResponse({"applier": 7}, {"consensus": 3}))
        before = watchdog.stalled
        watchdog.check()
        watchdog.log_changes(before)
    return watchdog.stalled


def test_a_silent_host_is_stalled_until_it_responds(watchdog, bus, caplog):
    assert check(watchdog, CHECKS - 1) == ()
    assert check(watchdog) == check(watchdog, 100) == ("applier",)
    assert bus.taken_for("silent") == [Probe()]
    assert watchdog.status_of("applier") == {"messages": 0, "queue": 7, "stalled": True}
    watchdog.on_probe_response("silent", ProbeResponse({"consensus": 3}, {"applier": 7}))
    assert check(watchdog) == ()
    assert watchdog.status_of("applier") == {"messages": 7, "queue": 0, "stalled": False}
    assert [caplog.text.count(text) for text in ("applier is stalled", "applier has recovered")] == [1, 1]


def test_a_busy_actor_that_makes_progress_is_not_stalled(watchdog):
    for _ in range(5):
        assert check(watchdog, CHECKS - 1) == ()
        watchdog.on_busy("silent", HostBusy())


def test_a_pause_of_the_process_is_not_a_stall(watchdog, bus):
    bus.clock.now_ms += 100 * MIN_STALL_MS
    watchdog.check()
    assert watchdog.stalled == ()


def test_progress_restarts_the_full_stall_time(watchdog, caplog):
    check(watchdog, 3)
    watchdog.on_busy("silent", HostBusy())
    assert check(watchdog, CHECKS - 1) == ()
    assert check(watchdog) == ("applier",)
    assert f"{MIN_STALL_MS / 1000:g} s" in caplog.text


def test_a_stall_time_between_two_checks_is_rounded_up(bus, caplog):
    watchdog = Watchdog(bus, {"applier": "silent"}, 2 * PROBE_INTERVAL_MS + 1)
    assert check(watchdog, 3) == ()
    assert check(watchdog) == ("applier",)
    assert f"{(2 * PROBE_INTERVAL_MS + 1) / 1000} s" in caplog.text


def test_traffic_is_sampled_when_the_last_host_responds(watchdog, bus):
    before_ms = watchdog.sampled_ms
    bus.clock.now_ms += 10
    watchdog.on_probe_response("healthy", ProbeResponse({"applier": 7}, {}))
    assert (watchdog.sampled_ms, watchdog.status_of("applier")["queue"]) == (before_ms, 0)
    watchdog.on_probe_response("silent", ProbeResponse({"applier": 4}, {"applier": 2}))
    assert (watchdog.sampled_ms, watchdog.status_of("applier")["queue"]) == (before_ms + 10, 9)
    bus.clock.now_ms += 10
    watchdog.check()
    assert watchdog.sampled_ms == before_ms + 10
