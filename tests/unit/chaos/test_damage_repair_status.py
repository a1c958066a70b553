"""When the chaos tool considers a node repaired."""

from tests.unit.cli.fake_client import report
from zraft.chaos.damage import reported_damage


def test_a_repair_lasts_until_the_promotion_is_committed():
    assert reported_damage(report("n1", 1, caught_up=True, members_index=13, commit_index=12))
    assert not reported_damage(report("n1", 1, caught_up=True, members_index=13, commit_index=13))


def test_a_repaired_node_must_have_its_former_role():
    voter = report("n1", 1, caught_up=True, members_index=13, commit_index=13)
    learner = {**voter, "role": "learner", "members": [{"id": "n1", "role": "learner"}]}
    assert reported_damage(learner) and not reported_damage(learner, is_learner=True)
    assert reported_damage(voter, is_learner=True)
