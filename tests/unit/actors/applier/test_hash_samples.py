"""Divergence is detected although the nodes are at different indexes."""

from zraft.actors.applier.hash_samples import HashSamples
from zraft.diagnosis.view import describe_divergence
from zraft.statemachine.machine import StateMachine


def status_after(name, entries, sampled_from=1, skew_ms=0, cluster_id="c"):
    """Apply one entry every 700 ms. The hash covers log time, so `skew_ms` makes the state differ."""
    machine, samples = StateMachine(), HashSamples()
    for index in range(1, entries + 1):
        time_ms = index * 700 + skew_ms
        if index >= sampled_from and time_ms >= samples.due_ms:
            samples.take(machine, time_ms)
        machine.skip(index, time_ms)
    return {
        "node": name,
        "cluster_id": cluster_id,
        "last_applied": entries,
        "state_hash": machine.state_hash,
        "recent_hashes": list(samples.recent),
        "minute_hash": samples.minute,
    }


def test_a_restarted_node_samples_the_same_indexes():
    assert [index for index, _ in status_after("n1", 13)["recent_hashes"]] == [2, 5, 8, 11]
    assert [index for index, _ in status_after("n2", 13, sampled_from=7)["recent_hashes"]] == [8, 11]


def test_equal_states_and_other_clusters_are_not_reported():
    other = status_after("m1", 20, skew_ms=1, cluster_id="other")
    assert describe_divergence([status_after("n1", 20), status_after("n2", 23), other, {"error": "timeout"}]) == ""


def test_nodes_are_grouped_by_hash():
    text = describe_divergence([status_after("n1", 12), status_after("n2", 13), status_after("n3", 14, skew_ms=1)])
    assert "at index 11 " in text and " on n1, n2; " in text and " on n3)" in text


def test_a_lagging_node_is_compared_by_the_sample_of_the_minute():
    assert "at index 85 " in describe_divergence([status_after("n1", 160), status_after("n2", 90, skew_ms=1)])
