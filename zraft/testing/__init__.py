"""Local clusters with fault injection, for testing applications that use zraft.

With pytest, import the fixtures that you need in your conftest.py:

    from zraft.testing import async_namespace, cluster, namespace  # noqa: F401

`Cluster` also works without pytest:

    with Cluster(nodes=3) as cluster:
        cluster.start()

PYTEST_DONT_REWRITE: this marker lets pytest load an imported module as a plugin without a warning.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zraft.errors import NodeNotFound, NotInTime
from zraft.local.cluster import Cluster
from zraft.local.node import Node
from zraft.testing.determinism import check

__all__ = ["Cluster", "Node", "NodeNotFound", "NotInTime", "async_namespace", "check", "cluster", "namespace"]

pytest_plugins = ["zraft.testing.fixture"]  # if this package is a plugin, pytest cannot see its lazy names

if TYPE_CHECKING:  # a type checker that sees `__getattr__` accepts any misspelled name
    from zraft.testing.fixture import async_namespace, cluster, namespace
else:

    def __getattr__(name: str) -> Any:
        # Imported lazily, because only the fixtures need pytest.
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from zraft.testing import fixture

        return getattr(fixture, name)
