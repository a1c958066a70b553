"""Measures the round-trip time of the leader's heartbeats to each peer."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from zraft.bus.latencies import Latencies
from zraft.messages import HeartbeatResponse, Inbound
from zraft.protocol.status import LatencyHistogram
from zraft.protocol.wire.peers import EntriesCache, pack_peer
from zraft.raft.view import RaftView


class RoundTrips:
    """Latency histograms by peer. They need their own clock, `now_ms`, because Raft time advances only on ticks."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self.now_ms = now_ms
        self.waiting: set[str] = set()  # peers that have not responded to the last heartbeat
        self.expected_response = b""  # the encoded response to that heartbeat
        self.round = 0
        self.sent_ms = 0
        self.times: defaultdict[str, Latencies] = defaultdict(Latencies)

    def begin(self, raft: RaftView, cache: EntriesCache) -> None:
        """Start timing if the last tick sent a heartbeat.

        A heartbeat that repeats the round of pending reads is skipped, because a response could belong to an earlier
        message.
        """
        leader = raft.leader
        if leader is None:
            self.waiting = set()
        elif leader.preferred_quorum.heartbeat_round != self.round:
            self.round, self.sent_ms = leader.preferred_quorum.heartbeat_round, self.now_ms()
            self.expected_response = pack_peer(HeartbeatResponse(raft.current_term, self.round), cache)
            self.waiting = set() if leader.read_index.confirming else set(leader.progress)

    def on_inbound(self, message: Inbound) -> None:
        """Record the round-trip time of each heartbeat response in this message."""
        for peer, _, _, bodies in message.frames:
            if peer in self.waiting and self.expected_response in bodies:
                self.waiting.remove(peer)
                self.times[peer].add(self.now_ms() - self.sent_ms)

    def report(self) -> dict[str, LatencyHistogram]:
        return {peer: times.report() for peer, times in self.times.items()}
