"""How long the other members take to answer a heartbeat, which a leader sends to everybody at the same time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from zraft.bus.latencies import Latencies
from zraft.messages import HeartbeatReply
from zraft.raft import Raft
from zraft.status import LatencyHistogram
from zraft.wire.peers import EntriesCache, pack_peer


class RoundTrips:
    """`now_ms`: the monotonic time, for that of the Raft object stands still between two ticks."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self.now_ms = now_ms
        self.waiting: set[str] = set()  # The members that have not answered the last heartbeat,
        self.answer = b""  # what they will answer,
        self.round = 0  # its number,
        self.sent_ms = 0  # and when it was sent.
        self.times: defaultdict[str, Latencies] = defaultdict(Latencies)

    def begin(self, raft: Raft, cache: EntriesCache) -> None:
        """Note whether the last tick has made a heartbeat. One that repeats the round of waiting reads is left out, as
        the answer could be to an earlier message."""
        leader = raft.leader
        if leader is None:
            self.waiting = set()
        elif leader.preferred_quorum.heartbeat_round != self.round:
            self.round, self.sent_ms = leader.preferred_quorum.heartbeat_round, self.now_ms()
            self.answer = pack_peer(HeartbeatReply(raft.current_term, self.round), cache)
            self.waiting = set() if leader.read_index.confirming else set(leader.progress)

    def hear(self, frames: Iterable[Sequence[Any]]) -> None:
        """Look for answers to the heartbeat in what peers have sent."""
        for peer, _, _, bodies in frames:
            if peer in self.waiting and self.answer in bodies:
                self.waiting.remove(peer)
                self.times[peer].add(self.now_ms() - self.sent_ms)

    def report(self) -> dict[str, LatencyHistogram]:
        """For the node's status."""
        return {peer: times.report() for peer, times in self.times.items()}
