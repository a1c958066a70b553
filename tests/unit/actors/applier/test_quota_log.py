"""The log line of a full store or quota."""

from collections import Counter

import pytest

from zraft.actors.applier.quota_log import QuotaLog, warn_if_below_usage
from zraft.raft import Address, Membership


def test_each_cause_is_logged_once_a_minute_and_a_replay_is_silent(caplog):
    quota_log = QuotaLog()
    for causes, has_clients, now_ms in [("r", False, 0), ("aa", True, 0), ("ab", True, 59_999), ("ab", True, 60_000)]:
        quota_log.take(rejections := Counter(causes), has_clients, now_ms, b"")
        assert not rejections
    assert ([record.args for record in caplog.records], quota_log.rejections) == ([("a",), ("b",), ("a",)], 6)


@pytest.mark.parametrize(
    ("previous", "quota", "warns"),
    [(200, 99, True), (None, 99, True), (200, 100, False), (99, 99, False), (50, 99, False), (200, None, False)],
)
def test_only_lowering_the_quota_below_the_usage_is_a_warning(caplog, previous, quota, warns):
    address = Address("client", "peer")
    quotas = {"n1": 500, "n2": quota, "learner": quota} if quota else {}
    members = Membership(1, {"n1": address, "n2": address}, {"learner": address}, level=4, quotas=quotas)
    warn_if_below_usage(members.encode(), 7, previous, used_bytes=100)
    assert [record.args for record in caplog.records] == ([(7, 99, 100, "n2")] if warns else [])


@pytest.mark.parametrize(("unit", "suffix"), [("bytes", " (the quota is set by n1)"), ("leases", "")])
def test_only_a_full_store_names_the_voter_that_sets_the_quota(caplog, unit, suffix):
    members = Membership(1, {"n1": Address("client", "peer")}, level=4, quotas={"n1": 500})
    text = f"quota exceeded: the store is limited to 500 {unit}"
    QuotaLog().take(Counter([text]), True, 0, members.encode())
    assert caplog.messages == [f"rejecting writes: {text}{suffix}"]
