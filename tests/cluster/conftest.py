"""Fixtures for the tests with real processes."""

import pytest

from tests.cluster.cluster import Cluster

_clusters = []


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    """Add the nodes' logs to the report of a test that failed."""
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for cluster in _clusters:
            report.sections.append(("nodes", cluster.logs()))


def _make(folder, size, settings):
    """Yield a started cluster. Afterwards fail if one of its nodes met a bug."""
    folder.mkdir(parents=True)
    with Cluster(folder, size, **settings) as cluster:
        _clusters.append(cluster)
        try:
            cluster.start()
            yield cluster
            complaints = cluster.complaints()
        finally:
            _clusters.remove(cluster)
    assert not complaints, "\n".join(complaints)


@pytest.fixture
def make_cluster(tmp_path):
    """Return a function that starts a cluster (arguments as for Cluster), which ends with the test."""
    made = []

    def make(size=3, **settings):
        made.append(_make(tmp_path / f"cluster{len(made) + 1}", size, settings))
        return next(made[-1])

    yield make
    for ending in made:
        assert next(ending, None) is None


@pytest.fixture(scope="session")
def _cluster_of_all(tmp_path_factory):
    yield from _make(tmp_path_factory.mktemp("shared") / "cluster", 3, {})


@pytest.fixture(scope="module")
def _cluster_of_module(request, tmp_path_factory):
    settings = getattr(request.module, "CLUSTER_SETTINGS", None)
    if settings is None:
        yield request.getfixturevalue("_cluster_of_all")
    else:
        yield from _make(tmp_path_factory.mktemp("module") / "cluster", 3, settings)


@pytest.fixture
def cluster(_cluster_of_module):
    """Three nodes with a leader and without faults, which hold the data of earlier tests. Fails if a node meets a bug.

    A module with CLUSTER_SETTINGS has a cluster of its own, with these in the configuration. A test that leaves a node
    unable to start, or removed from the cluster, must use `make_cluster`.
    """
    shared = _cluster_of_module
    shared.heal()
    shared.leader()
    yield shared
    complaints = shared.complaints()
    shared.expected_complaints += complaints  # they are told once, not after each later test as well
    assert not complaints, "\n".join(complaints)
