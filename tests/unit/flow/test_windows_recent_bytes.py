"""The bytes acknowledged in the last period, which size the windows of message parts and tunnels."""

from zraft.flow.windows import RecentBytes


def test_each_acknowledgment_counts_for_one_period():
    recent = RecentBytes(period_ms=100)
    recent.add(5, now_ms=0)
    recent.add(7, now_ms=0)
    recent.add(30, now_ms=40)
    assert [recent.total(now_ms) for now_ms in (40, 99, 100, 139, 140)] == [42, 42, 30, 30, 0]
