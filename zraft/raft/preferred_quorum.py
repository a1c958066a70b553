"""Selection of the followers that a leader contacts first. This optimization does not affect safety.

The *preferred quorum* consists of the fastest followers that form a quorum with the leader.

- A ReadIndex round goes only to the preferred quorum, and is broadcast if the responses are late.
- Under steady writes, the preferred quorum gets each entry immediately, and the other followers get batches after a
  short delay. Ten entries cost a follower little more than one, so serial writes are up to 20% faster on slow CPUs.

If a preferred follower fails, requests take up to two such delays longer until the next heartbeats replace it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from zraft.raft.membership import Membership

DELAYS_PER_HEARTBEAT = 5
MIN_BATCHING_ENTRIES = 2 * DELAYS_PER_HEARTBEAT
"""With fewer entries between two heartbeats, batching would save next to nothing."""
SWITCH_AFTER_HEARTBEATS = 4
"""How many consecutive heartbeats other followers must confirm first to replace the preferred quorum. Switching has a
cost, because followers respond faster when they are kept busy.
"""


class PreferredQuorum:
    """The preferred quorum for one leader and one configuration.

    Followers are ranked by how soon they acknowledge a heartbeat and all entries that preceded it.
    """

    def __init__(self, heartbeat_ms: int, last_index: int) -> None:
        self.delay_ms = max(1, heartbeat_ms // DELAYS_PER_HEARTBEAT)
        self.members: tuple[str, ...] = ()  # The preferred followers; empty until measured.
        self.batched: tuple[str, ...] = ()  # The followers that get new entries after the delay.
        self.batched_index = last_index  # They are sent the entries up to here.
        self._heartbeat_ms = heartbeat_ms
        self.heartbeat_round = 0  # The round of the last heartbeat.
        self._index = last_index  # The last log index when that heartbeat was sent.
        self._responded: list[str] = []  # The followers that have acknowledged it, in order of arrival.
        self._slower_times = 0  # How many heartbeats in a row others have responded first.
        self._asked_ms = -2 * heartbeat_ms  # When a ReadIndex round was last sent only to the preferred quorum.
        self.is_preferred_only = False  # Whether there has been no broadcast since then.

    def on_heartbeat(self, leader: str, membership: Membership, round_number: int, last_index: int) -> None:
        """Choose the preferred quorum from the responses to the previous heartbeat, and start a new measurement."""
        fastest = self._first_quorum(leader, membership)
        before = set(self.members)
        is_slower = bool(before) and before != set(fastest) and before <= set(self._responded)
        if is_slower and self._slower_times < SWITCH_AFTER_HEARTBEATS - 1:
            self._slower_times += 1
        else:
            self._slower_times = 0
            self.members = fastest
        is_series = bool(self.members) and last_index - self._index > MIN_BATCHING_ENTRIES
        others = (peer for peer in membership.members if peer != leader and peer not in self.members)
        self.batched = tuple(others) if is_series else ()
        self.heartbeat_round, self._index, self._responded = round_number, last_index, []

    def _first_quorum(self, leader: str, membership: Membership) -> tuple[str, ...]:
        voters = [peer for peer in self._responded if peer in membership.electorate]
        for count in range(1, len(voters) + 1):
            if membership.is_quorum({leader, *voters[:count]}):
                return tuple(voters[:count])
        return ()

    def on_response(self, peer: str, match_index: int, round_number: int | None = None) -> None:
        """Record a follower's response to a heartbeat, or to AppendEntries if `round_number` is None."""
        if match_index >= self._index and round_number in (None, self.heartbeat_round) and peer not in self._responded:
            self._responded.append(peer)

    def read_recipients(self, followers: Collection[str], now_ms: int) -> Iterable[str]:
        """Return the recipients of a new ReadIndex round."""
        if not self.members:
            return followers
        self.is_preferred_only, self._asked_ms = True, now_ms
        return self.members

    def is_late(self, now_ms: int) -> bool:
        """Whether the preferred quorum is overdue, so that the ReadIndex round must be broadcast."""
        return self.is_preferred_only and now_ms - self._asked_ms >= 2 * self.delay_ms

    def tick_ms(self, now_ms: int) -> int:
        """Return the leader's tick interval, which is shorter while it must flush batches or detect late rounds."""
        watches_reads = now_ms - self._asked_ms < 2 * self._heartbeat_ms
        return self.delay_ms if watches_reads or self.batched else self._heartbeat_ms
