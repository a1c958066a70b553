"""When the chaos tool considers a node repaired."""

from tests.unit.cli.fake_client import report
from zraft.chaos.damage import reported_damage


def test_a_repair_lasts_until_the_promotion_is_committed():
    assert reported_damage(report("n1", 1, caught_up=True, members_index=13, commit_index=12))
    assert not reported_damage(report("n1", 1, caught_up=True, members_index=13, commit_index=13))
