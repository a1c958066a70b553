"""The limits of flow control depend on each other."""

import pytest

from zraft.flow import limits


def test_the_relations_hold_and_a_broken_one_is_noticed(monkeypatch):
    limits.check_relations()
    monkeypatch.setattr(limits, "MAX_IN_FLIGHT", limits.MAX_CACHED_RESULTS)
    with pytest.raises(AssertionError):
        limits.check_relations()
