"""The term, the vote and the commit index change in one checked place each, and mypy checks the peer messages."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest

import zraft
from tests.missing_packages import needs
from tests.unit.raft.cluster_harness import elected_cluster
from zraft.errors import ImpossibleState
from zraft.messages import RequestVote, VoteResponse

SOURCE = Path(zraft.__file__).parent


@pytest.fixture
def raft():
    """A follower that has voted for n1."""
    return elected_cluster(3)["n2"].raft


def test_a_term_cannot_decrease(raft):
    raft.set_hard_state(9, None)
    with pytest.raises(ImpossibleState):
        raft.set_hard_state(8, None)
    assert raft.take_output().write.hard_state == (raft.current_term, raft.voted_for) == (9, None)


@pytest.mark.parametrize("vote", [None, "n3"])
def test_a_vote_cannot_be_withdrawn_or_changed(raft, vote):
    with pytest.raises(ImpossibleState):
        raft.set_hard_state(raft.current_term, vote)
    assert raft.voted_for == "n1" and raft.take_output().write is None


def test_a_repeated_request_gets_the_same_vote_without_a_write(raft):
    raft.step("n1", RequestVote(raft.current_term, raft.log.last_index, raft.log.last_term, False, False))
    output = raft.take_output()
    assert (output.messages, output.write) == ([("n1", VoteResponse(raft.current_term, True, False))], None)


def test_the_commit_index_does_not_decrease(raft):
    raft.commit_to(raft.log.last_index)
    raft.commit_to(0)
    assert raft.commit_index == raft.log.last_index > 0


def test_the_commit_index_cannot_leave_the_log(raft):
    with pytest.raises(ImpossibleState):
        raft.commit_to(raft.log.last_index + 1)
    assert raft.commit_index <= raft.log.last_index


@pytest.mark.slow
def test_only_the_setters_assign_them():
    assigning = {
        (path.name, function.name)
        for path in (*SOURCE.glob("raft/*.py"), *SOURCE.glob("actors/consensus/*.py"))
        for function in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(function, ast.FunctionDef)
        for each in ast.walk(function)
        if isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store)
        if each.attr in ("current_term", "voted_for", "commit_index")
    }
    assert assigning == {("node.py", "__init__"), ("node.py", "set_hard_state"), ("node.py", "commit_to")}


@pytest.mark.long
@pytest.mark.thorough
@pytest.mark.timeout(300)
def test_mypy_rejects_every_misspelled_field_of_a_peer_message(tmp_path):
    needs("mypy")
    command, planted = [sys.executable, "-m", "mypy", f"--cache-dir={tmp_path}"], set()
    paths = [*SOURCE.glob("raft/*.py"), SOURCE / "actors/consensus/running.py", SOURCE / "actors/consensus/repair.py"]

    def misspell(match):
        name = f"misspelled_{len(planted)}"
        planted.add(name)
        return f"{match[1]}.{name}"

    for number, path in enumerate(paths):
        copy = tmp_path / f"{number}.py"
        variables = "message|request|response" if path.parent.name == "raft" else "decoded"
        copy.write_text(re.sub(rf"\b({variables})\.[a-z_]+", misspell, path.read_text("utf-8")), "utf-8")
        command += ["--shadow-file", path, copy]
    report = subprocess.run([*command, *paths], cwd=tmp_path, capture_output=True, text=True).stdout
    assert len(planted) > 40 and set(re.findall(r"misspelled_\d+", report)) == planted
