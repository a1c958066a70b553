"""The status that the real actors report matches `NodeStatus` and provides every metric."""

import pytest

from tests.unit.actors.simulated import Scene, ScriptedClient
from zraft.actors.monitor.metrics import METRICS
from zraft.client import requests
from zraft.protocol.status import AuthenticatorStatus, JsonGatewayStatus, NodeStatus, ProcessStatus, drop_counters


@pytest.fixture(scope="module")
def status():
    """The leader's status as a client receives it."""
    scene = Scene(1).begin()
    for machine in scene.machines.values():
        machine.disk.capacity_bytes = 1 << 40
    scene.run_for(300)  # long enough to measure heartbeat round trips
    asker = ScriptedClient(scene.cluster)
    for request in (requests.record_backup(), requests.status()):
        asker.answers.clear()
        asker.ask(request, node=scene.pick("leader").name)
        scene.run_until(lambda: asker.answers)
    [(status, error)] = asker.answers
    assert error is None
    return status


@pytest.mark.slow
def test_the_actors_report_exactly_the_declared_fields(status):
    not_simulated = {"profile", "disk_busy", "repair", "old_keys", "client_prefixes"}.union(
        *(part.__optional_keys__ for part in (ProcessStatus, JsonGatewayStatus, AuthenticatorStatus))
    )
    assert status.keys() - not_simulated == NodeStatus.__optional_keys__ - not_simulated


@pytest.mark.slow
@pytest.mark.parametrize("metric", METRICS, ids=lambda metric: metric.name)
def test_every_metric_has_samples_on_the_leader(status, metric):
    quota = {"prefix": "shop/", "used_bytes": 1, "quota_bytes": 2}
    applications = {
        "prefix_quotas": [quota],
        "lease_owners": {"shop": 1},
        "max_owned_leases": 2,
    }  # this cluster has none
    assert applications.keys() <= status.keys()
    not_simulated = {"version": "1.2", "disk_busy": False, "access": {"fingerprint": "0123456789ab", "trouble": ""}}
    values = [value for _, value in metric.samples({**status, **applications, **not_simulated})]
    assert values
    assert all(isinstance(value, dict if metric.kind == "histogram" else int | float) for value in values)


def test_drop_counters_keep_their_released_names():
    assert set(drop_counters(dict.fromkeys(NodeStatus.__optional_keys__, 0))) == {
        "client_dropped_in",
        "json_dropped_in",
        "peer_dropped_in",
        "peer_dropped_out",
        "peer_undecodable",
    }
