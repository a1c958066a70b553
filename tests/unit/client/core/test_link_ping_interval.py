"""Clients of a congested node ping it less often."""

import pytest

from zraft.client.core.link import Link


@pytest.mark.parametrize(("calls", "interval"), [(1, 0.1), (64, 0.6)])
def test_only_a_backlog_slows_pings_and_only_for_a_while(calls, interval):
    link = Link("tcp://127.0.0.1:1")
    link.pending.update(dict.fromkeys(range(calls)))
    assert not link.ignores_ping(0.1) and link.ping_due
    link.on_frame(0.2)
    assert link.silence_ends_at() == pytest.approx(0.2 + interval)
    link.on_frame(6.0)
    assert link.silence_ends_at() == pytest.approx(6.1)
