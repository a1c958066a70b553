"""A leader that is asked to stop redirects its watchers first, because they do not notice a closed connection."""

import pytest

from tests.simulation.slow_scene import SlowScene
from tests.simulation.timed_clients import TimedClient
from tests.unit.actors.simulated import process_of
from zraft.client import requests


def stop_leader(scene, late_actor, late_ms):
    """Return how many milliseconds the leader takes to stop while one of its actors is busy."""
    leader = scene.pick("leader")
    process_of(leader).slots[late_actor].paused_until_us = scene.cluster.scheduler.now_us + 1000 * late_ms
    process_of(leader).stop("SIGTERM")
    return scene.ms_until(lambda: leader.process is None)


@pytest.mark.parametrize("late_actor", ["applier", "frontend"])
def test_a_watcher_follows_a_planned_stop_at_once(late_actor):
    scene = SlowScene()
    backends = {scene.cluster.shared.endpoint_of[node]: [node] for node in scene.machines}
    watcher = TimedClient(scene.cluster, "watcher", backends)
    watcher.repeat(requests.watch(0, b"w", b"w\0"), 1_000)
    scene.run_for(300)
    assert stop_leader(scene, late_actor, 100) < 150
    TimedClient(scene.cluster, "writer", backends).repeat(requests.set_key("w", "v"), 1_000)
    assert not watcher.durations
    assert scene.ms_until(lambda: watcher.durations) < 200
    assert not watcher.errors
