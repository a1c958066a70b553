"""Which followers a leader asks and sends entries first. This is tuning: the algorithm is right without it.

A leader waits only for the quickest followers that are a quorum together with it: the *fast quorum*. So

- a round of reads is sent to the fast quorum alone, and to everybody only if that does not answer soon;
- while entries follow each other closely, the fast quorum gets each entry at once, and the others, the *batched
  followers*, get what has come together after a short delay. Ten entries at once cost a follower hardly more than one.

If a member of the fast quorum fails, reads and writes take up to two such delays longer, until the next heartbeats have
shown others to be quicker.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from zraft.raft.membership import Membership

DELAYS_IN_A_HEARTBEAT = 5
SERIES_ENTRIES = 2 * DELAYS_IN_A_HEARTBEAT
"""With fewer entries between two heartbeats, batching would save next to nothing."""
SLOWER_TIMES = 4
"""Heartbeats in a row that others must answer first to replace the fast quorum. Followers that are asked all the time
answer quicker, so a change has a price."""


class PreferredQuorum:
    """It belongs to one leader and one configuration. The order in which followers answer a heartbeat, and hold all
    entries that were in the log when it was sent, shows how quick they are."""

    def __init__(self, heartbeat_ms: int, last_index: int) -> None:
        self.delay_ms = max(1, heartbeat_ms // DELAYS_IN_A_HEARTBEAT)
        self.members: tuple[str, ...] = ()  # The fast quorum without the leader. Empty: it is not known.
        self.batched: tuple[str, ...] = ()  # The followers that get new entries after the delay.
        self.batched_index = last_index  # They are sent the entries up to here.
        self._heartbeat_ms = heartbeat_ms
        self.heartbeat_round = 0  # The number of the last heartbeat,
        self._index = last_index  # the last entry when it was sent,
        self._answered: list[str] = []  # and the followers that have answered it, the first one first.
        self._slower_times = 0  # How many heartbeats in a row others have answered first.
        self._asked_ms = -2 * heartbeat_ms  # When a round of reads was last sent to the fast quorum alone,
        self.is_asked_alone = False  # and whether nobody else was asked since.

    def on_heartbeat(self, leader: str, membership: Membership, round_number: int, last_index: int) -> None:
        """A heartbeat goes to everybody. Choose by the answers to the one before."""
        quickest = self._first_quorum(leader, membership)
        before = set(self.members)
        is_slower = bool(before) and before != set(quickest) and before <= set(self._answered)
        if is_slower and self._slower_times < SLOWER_TIMES - 1:
            self._slower_times += 1
        else:
            self._slower_times = 0
            self.members = quickest
        is_series = bool(self.members) and last_index - self._index > SERIES_ENTRIES
        others = (peer for peer in membership.members if peer != leader and peer not in self.members)
        self.batched = tuple(others) if is_series else ()
        self.heartbeat_round, self._index, self._answered = round_number, last_index, []

    def _first_quorum(self, leader: str, membership: Membership) -> tuple[str, ...]:
        voters = [peer for peer in self._answered if peer in membership.electorate]
        for count in range(1, len(voters) + 1):
            if membership.is_quorum({leader, *voters[:count]}):
                return tuple(voters[:count])
        return ()

    def on_answer(self, peer: str, match_index: int, round_number: int | None = None) -> None:
        """A follower has acknowledged a heartbeat, or (None) entries, and holds the log up to match_index."""
        if match_index >= self._index and round_number in (None, self.heartbeat_round) and peer not in self._answered:
            self._answered.append(peer)

    def asked_for_reads(self, everybody: Collection[str], now_ms: int) -> Iterable[str]:
        """The followers to which a new round of reads is sent."""
        if not self.members:
            return everybody
        self.is_asked_alone, self._asked_ms = True, now_ms
        return self.members

    def is_late(self, now_ms: int) -> bool:
        """Whether everybody must be sent the round of reads, as the fast quorum has had it for two delays."""
        return self.is_asked_alone and now_ms - self._asked_ms >= 2 * self.delay_ms

    def tick_ms(self, now_ms: int) -> int:
        """How often the leader must look after reads that few were asked for, and after batched followers."""
        watches_reads = now_ms - self._asked_ms < 2 * self._heartbeat_ms
        return self.delay_ms if watches_reads or self.batched else self._heartbeat_ms
