"""How the quotas that members announce get into the configuration."""

from types import SimpleNamespace

import pytest

from zraft.actors.consensus.quotas import EXPIRY_MS, REPEAT_MS, Quotas
from zraft.messages import Quota, QuotaNotice
from zraft.raft import Address, Membership
from zraft.storage.volume import Volume

VOTERS = {name: Address(f"client {name}", f"peer {name}") for name in ("n1", "n2", "n3")}
RECORDED = Membership(7, VOTERS, level=5, quotas={"n1": 100, "n2": 200})


@pytest.fixture
def quotas():
    return Quotas("n1", Quota(100))


def test_a_notice_counts_until_it_expires(quotas):
    quotas.on_notice("n2", QuotaNotice(50), 1234)
    assert quotas.annotate(RECORDED, 1234 + EXPIRY_MS - 1).quotas == {"n1": 100, "n2": 50}
    for late_ms in (0, 1):
        assert quotas.annotate(RECORDED, 1234 + EXPIRY_MS + late_ms) == RECORDED


def test_only_members_that_have_a_quota_are_recorded(quotas):
    for peer, quota in {"n2": 0, "n3": 300, "removed": 400}.items():
        quotas.on_notice(peer, QuotaNotice(quota), 0)
    assert quotas.annotate(RECORDED, 0).quotas == {"n1": 100, "n3": 300}


@pytest.mark.parametrize(("level", "recorded"), [(1, {}), (4, {}), (5, {"n1": 100})])
def test_quotas_are_recorded_only_at_a_served_level(quotas, level, recorded):
    assert quotas.annotate(Membership(7, VOTERS, level=level), 0).quotas == recorded


@pytest.mark.parametrize("changed", [{"n2": 70}, {}], ids=["changed", "removed"])
def test_a_new_configuration_supersedes_only_the_notices_of_members_whose_quota_it_changes(quotas, changed):
    old = RECORDED._replace(quotas={"n1": 100, "n2": 200, "n3": 300})
    new = old._replace(quotas={"n1": 100, "n3": 300, **changed})
    quotas.on_notice("n2", QuotaNotice(50), 0)
    quotas.on_notice("n3", QuotaNotice(60), 0)
    quotas.on_config(old, new)
    assert quotas.annotate(new, 0).quotas == {"n1": 100, "n3": 60, **changed}


def test_notices_are_rate_limited_for_each_peer(quotas):
    for peer in ("n2", "n3"):
        due_ms = [now_ms for now_ms in range(3 * REPEAT_MS) if quotas.reserve_notice(peer, now_ms)]
        assert due_ms == [0, REPEAT_MS, 2 * REPEAT_MS]


def test_a_changed_quota_is_announced_although_the_configuration_had_the_old_one(quotas):
    raft = SimpleNamespace(membership=RECORDED, store_id=1)
    quotas.announce(raft, "n2")
    assert quotas.recorded_in is raft.membership
    quotas.configure(Quota(50), quotas.volume)
    assert quotas.recorded_in is None


@pytest.mark.parametrize(
    ("membership", "is_announced"),
    [
        (RECORDED, True),
        (RECORDED._replace(stores={"n1": 2}), False),
        (Membership(0, {}), False),
        (Membership(0, VOTERS), True),
        (RECORDED._replace(level=3), False),
    ],
    ids=["its own", "of its damaged store", "none", "before the first election", "of a stored level"],
)
def test_a_node_that_replays_the_log_announces_its_quota_only_for_its_own_configuration(membership, is_announced):
    sent = []
    raft = SimpleNamespace(membership=membership, store_id=1, now_ms=0)
    raft.notify = lambda *notice: sent.append(notice)
    Quotas("n1", Quota(50)).announce(raft, "n2")
    assert sent == [("n2", QuotaNotice(50))] * is_announced


def test_a_quota_that_a_lower_level_has_recorded_survives_a_small_volume():
    quotas = Quotas("n1", Quota(1 << 30, True))
    quotas.configure(quotas.own, Volume().grown_to(80 << 20))
    assert 0 < quotas.volume_bytes < 1 << 30
    raised = RECORDED._replace(quotas={"n1": 1 << 30})
    assert quotas.annotate(raised, 0) == raised
