import pytest

from tests.unit.raft.cluster_harness import elected_cluster


@pytest.fixture
def cluster():
    """Three nodes that n1 leads in term 1, with the first entry committed on all of them."""
    return elected_cluster()
