"""The faults of a follower, and a simulated run that measures how long its readers and watchers wait."""

from math import inf
from random import Random

from tests.simulation.leader_faults import FAULTS as NODE_FAULTS
from tests.unit.actors.simulated import process_of
from tests.unit.client.core.reads.spread_scene import SpreadScene, spread_reads, spread_watches
from zraft.client.core.reads.home import _Member


class HomeScene(SpreadScene):
    """Its clients spread as in a crowd, and all prefer one follower, `home`. Unlike forced ones, they can leave it."""

    def __init__(self, seed=0, round_trip_ms=0, **options):
        super().__init__(seed, **options)
        self.home, self._round_trip_ms = self.followers[seed % len(self.followers)], round_trip_ms

    def new_client(self, forced=True, nodes=None):
        client = super().new_client(forced=False, nodes=nodes)
        if forced:
            client.round_trip_ms, spread = self._round_trip_ms, client._core._spread
            spread.reads_until = spread._watches_until = inf
            spread.home.on_leader_wait(self._round_trip_ms / 1000, client.now)
            spread.home._members[self.cluster.shared.endpoint_of[self.home.name]] = _Member(rank=2)
        return client


def stop(scene, follower):
    process_of(follower).stop("SIGTERM")


def withhold_entries(scene, follower):
    """Let the follower lag, although it still exchanges heartbeats and read indexes with the leader."""
    scene.cluster.network.no_bulk_until_us[follower.name] = inf


def slow_down(sync_ms=0, round_trip_ms=0):
    return lambda scene, follower: scene.slow_down(sync_ms, round_trip_ms, [follower.name])


FAULTS = {
    **{name: fault for name, fault in NODE_FAULTS.items() if name != "freeze follower"},
    "stop": stop,
    "lag": withhold_entries,
    **{f"slow disk by {ms} ms": slow_down(sync_ms=ms) for ms in (120, 250, 600)},
    **{f"slow link by {ms} ms": slow_down(round_trip_ms=ms) for ms in (120, 250, 600)},
}


def longest_waits(fault, nodes, round_trip_ms, seed, seconds):
    """Return the longest read and the longest delay of an event, in seconds, when their follower has this fault."""
    scene = HomeScene(seed, round_trip_ms, nodes=nodes)
    scene.write_every(100)
    reader, watcher = scene.reader(pause_ms=40), scene.watcher()
    scene.run_until(lambda: spread_reads(scene.home) > 3 and spread_watches(scene.home), 15_000)
    scene.run_for(400 + Random(seed).randrange(500))
    assert scene.home_of(reader) is scene.home_of(watcher) is scene.home
    reader.durations.clear(), watcher.durations.clear()
    FAULTS[fault](scene, scene.home)
    scene.run_for(1000 * seconds)
    assert watcher.revisions == sorted(set(watcher.revisions))
    missing = [watcher.now - at for revision, at in scene.written.items() if revision not in watcher.revisions]
    return reader.longest, max(watcher.durations + missing)
