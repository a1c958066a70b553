"""Fixtures for the tests with real processes."""

import pytest

from tests.cluster.cluster import Cluster, wait_for_cluster_id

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
    """Yield a running cluster, then fail if a node logged an error or exited unexpectedly."""
    folder.mkdir(parents=True)
    with Cluster(folder, size, **settings) as cluster:
        _clusters.append(cluster)
        try:
            cluster.start()
            wait_for_cluster_id(cluster)
            yield cluster
            complaints = cluster.complaints()
        finally:
            _clusters.remove(cluster)
    assert not complaints, "\n".join(complaints)


@pytest.fixture
def make_cluster(tmp_path):
    """Return a function that starts a `Cluster` for the duration of the test."""
    made = []

    def make(size=3, **settings):
        made.append(_make(tmp_path / f"cluster{len(made) + 1}", size, settings))
        return next(made[-1])

    yield make
    for ending in made:
        assert next(ending, None) is None


@pytest.fixture(scope="module")
def _module_cluster(request, tmp_path_factory):
    """Starting a cluster for each module takes less CPU time than keeping one idle in every worker."""
    settings = getattr(request.module, "CLUSTER_SETTINGS", {})
    yield from _make(tmp_path_factory.mktemp("module") / "cluster", 3, settings)


@pytest.fixture
def cluster(_module_cluster):
    """The module's healthy three-node cluster, which still holds earlier tests' data. Fails if a node logs an error.

    The module may configure it with CLUSTER_SETTINGS. A test that removes a node, or leaves one unable to start, must
    use `make_cluster`.
    """
    shared = _module_cluster
    shared.heal()
    shared.leader()
    yield shared
    complaints = shared.complaints()
    shared.expected_complaints += complaints  # so that they do not fail every later test too
    assert not complaints, "\n".join(complaints)
