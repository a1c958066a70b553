"""Majorities (majorities-of-voters)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.raft.quorum import is_quorum, quorum_index

NAMES = [f"n{number}" for number in range(1, 8)]
VOTERS = st.lists(st.sampled_from(NAMES), min_size=1, unique=True)


@given(VOTERS, st.dictionaries(st.sampled_from(NAMES), st.integers(0, 20)))
def test_majorities_of_voters__quorum_index_is_the_largest_index_that_a_majority_holds(voters, match):
    index = quorum_index(voters, match)
    assert index == max(
        held for held in range(21) if 2 * sum(match.get(node, 0) >= held for node in voters) > len(voters)
    )


@pytest.mark.slow
@given(VOTERS, st.lists(st.tuples(st.sampled_from(NAMES), st.integers(1, 9)), max_size=30))
def test_majorities_of_voters__quorum_index_is_monotonic(voters, updates):
    match = {}
    before = 0
    for node, by in updates:
        match[node] = match.get(node, 0) + by
        index = quorum_index(voters, match)
        assert index >= before
        before = index


@pytest.mark.slow
@given(VOTERS, st.sets(st.sampled_from(NAMES)), st.sets(st.sampled_from(NAMES)))
def test_two_quorums_always_share_a_node(voters, one, other):
    if is_quorum(voters, one) and is_quorum(voters, other):
        assert one & other & set(voters)


def test_nonvoters_and_duplicates_do_not_count():
    assert not is_quorum(["a", "b", "c"], ["a", "x", "y"])
    assert not is_quorum(["a", "b", "c"], ["a", "a", "a"])
    assert is_quorum(["a", "b", "c"], ["a", "c"])
    assert not is_quorum(["a", "b"], ["a"])
    assert not is_quorum([], ["a"])


def test_quorum_index_is_0_without_voters():
    assert quorum_index([], {"a": 9}) == 0
