"""Gets each member's storage quota into the configuration, where the smallest among the voters is the cluster's.

Because the values are in the log, a voter that is down still counts, whoever leads. A node whose own value is missing
there, or differs, announces it to the peers that contact it. Every new configuration includes the announced values, so
bootstrap and joins need no additional entry.
"""

from __future__ import annotations

from zraft.levels import LEVEL_3
from zraft.messages import QuotaNotice
from zraft.raft.membership import Membership

REPEAT_MS = 250
EXPIRY_MS = 5_000
"""Notices expire, so that a later leader does not bring back a value that has changed in the meantime."""


class Quotas:
    """This node's quota, which is 0 if it has none, and those that its peers have announced."""

    def __init__(self, node: str, own_bytes: int) -> None:
        self._node = node
        self._own_bytes = own_bytes
        self._announced: dict[str, tuple[int, int]] = {}  # peer -> (quota, expiry time)
        self._next_notice_ms: dict[str, int] = {}

    def is_notice_due(self, peer: str, now_ms: int) -> bool:
        """Return True at most once in `REPEAT_MS` for each peer."""
        is_due = now_ms >= self._next_notice_ms.get(peer, 0)
        if is_due:
            self._next_notice_ms[peer] = now_ms + REPEAT_MS
        return is_due

    def on_notice(self, peer: str, notice: QuotaNotice, now_ms: int) -> None:
        self._announced[peer] = notice.quota_bytes, now_ms + EXPIRY_MS

    def on_config(self, old: Membership, new: Membership) -> None:
        """Drop the notices that a new configuration supersedes. A peer that disagrees repeats its notice."""
        for peer, _ in old.quotas.items() ^ new.quotas.items():
            self._announced.pop(peer, None)

    def recorded_in(self, membership: Membership, now_ms: int) -> Membership:
        """Return `membership` with the latest known quota of each member."""
        if membership.level < LEVEL_3:
            return membership
        announced = {peer: quota for peer, (quota, expiry_ms) in self._announced.items() if now_ms < expiry_ms}
        known = {**membership.quotas, **announced, self._node: self._own_bytes}
        return membership._replace(quotas={node: known[node] for node in membership.members if known.get(node)})
