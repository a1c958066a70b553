"""Fixtures for the tests of zraft-etcd."""

from collections.abc import Iterator

import pytest

from tests.interop.gateways import Gateways
from zraft.testing import Cluster


@pytest.fixture
def gateways() -> Iterator[Gateways]:
    """Three nodes with a leader, and three gateways."""
    with Cluster() as cluster:
        cluster.start()
        with Gateways(cluster) as gateways:
            yield gateways
