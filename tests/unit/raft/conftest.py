import pytest

from tests.unit.raft.cluster_harness import led


@pytest.fixture
def cluster():
    """Three nodes, of which n1 leads in term 1. All hold, and know as committed, the first entry."""
    return led()
