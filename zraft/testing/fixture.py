"""The pytest fixture `cluster`. This is the only module of zraft that imports pytest."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from zraft.local.cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A pytest fixture that provides a running three-node `Cluster` with a leader.

    The nodes are killed after the test, which fails if one of them logged an error or exited unexpectedly.

    Args:
        tmp_path: Supplied by pytest. The nodes' logs remain there after the test.
    """
    with Cluster(nodes=3, folder=tmp_path / "cluster") as started:
        started.start()
        yield started
        complaints = started.complaints()
    if complaints:
        pytest.fail("\n".join(complaints))
