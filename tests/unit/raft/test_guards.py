"""The term, the vote and the commit index change in one checked place each."""

import ast
from pathlib import Path

import pytest

import zraft.raft
from tests.unit.raft.cluster_harness import elected_cluster
from zraft.errors import ImpossibleState


@pytest.mark.parametrize(("terms_back", "vote"), [(1, None), (0, None), (0, "n3")])
def test_a_term_or_vote_cannot_be_taken_back(terms_back, vote):
    raft = elected_cluster(3)["n1"].raft
    with pytest.raises(ImpossibleState):
        raft.set_hard_state(raft.current_term - terms_back, vote)


def test_the_commit_index_neither_falls_nor_leaves_the_log():
    raft = elected_cluster(3)["n1"].raft
    raft.commit_to(0)
    with pytest.raises(ImpossibleState):
        raft.commit_to(raft.log.last_index + 1)
    assert raft.commit_index == raft.log.last_index


def test_no_other_module_assigns_them():
    for path in Path(zraft.raft.__file__).parent.glob("*.py"):
        attributes = [each for each in ast.walk(ast.parse(path.read_text("utf-8"))) if isinstance(each, ast.Attribute)]
        assigned = {each.attr for each in attributes if isinstance(each.ctx, ast.Store)}
        assert path.name == "node.py" or not assigned & {"current_term", "voted_for", "commit_index"}, path
