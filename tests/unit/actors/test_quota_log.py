"""The log line of a full store or quota."""

from collections import Counter

from zraft.actors.applier.quota_log import QuotaLog


def test_each_cause_is_logged_once_a_minute_and_a_replay_is_silent(caplog):
    quota_log = QuotaLog()
    for causes, has_clients, now_ms in [("r", False, 0), ("aa", True, 0), ("ab", True, 59_999), ("ab", True, 60_000)]:
        quota_log.take(rejections := Counter(causes), has_clients, now_ms)
        assert not rejections
    assert ([record.args for record in caplog.records], quota_log.rejections) == ([("a",), ("b",), ("a",)], 6)
