"""The leader times acknowledgments when they arrive, because ticks are too coarse to measure a link's queue."""

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness
from zraft.flow import limits
from zraft.messages import Propose


@pytest.mark.parametrize(("delay_ms", "shrinks"), [(0, False), (2 * limits.MAX_PEER_QUEUING_MS, True)])
def test_a_late_acknowledgment_shrinks_the_window_without_a_tick(delay_ms, shrinks):
    scene = ConsensusHarness(size=2).lead()
    window = scene.raft.leader.progress["n2"].window
    for token, round_trip_ms in enumerate([0, delay_ms]):  # the first sets the baseline
        size_bytes = window.size_bytes
        scene.say("frontend", Propose(((token, bytes(size_bytes // 2)),)))
        scene.clock.now_ms += round_trip_ms
        scene.commit_all()
    assert (window.size_bytes < size_bytes) == shrinks
