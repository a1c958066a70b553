"""Lets the lease renewals of many clients share one log write.

Idle clients renew at unrelated times, too far apart for `GroupCommit`, so each renewal would cost every node an fsync.
The leader therefore holds renewals briefly. They wait among the gathered commands, and leave with the first one that
may not wait, so nothing is held behind them.

The frontend does not know when a lease expires. So a renewal does not wait where it may be urgent, or gains little:

- Its connection has just renewed. It has a short TTL, or renews many leases one after another, as a gateway does.
- The leader is new. The election has used up a part of every holder's time.
- Few connections renew, so it would probably wait alone.
"""

from __future__ import annotations

from collections import OrderedDict

from zraft.flow import limits


class RenewalGroup:
    """`count` of the gathered commands are renewals that may wait until `due_ms`."""

    def __init__(self) -> None:
        self.count = self.due_ms = 0
        self._allowed_from_ms: int | None = None  # None unless this node leads
        self._recent: OrderedDict[bytes, int] = OrderedDict()  # when each connection last renewed, oldest first

    def on_leader_changed(self, is_leader: bool, now_ms: int) -> None:
        self._allowed_from_ms = now_ms + limits.NEW_LEADER_MS if is_leader else None
        self.due_ms = now_ms

    def add(self, connection: bytes, now_ms: int) -> bool:
        """Record a gathered renewal, and return whether it may wait."""
        recent = self._recent
        while recent and next(iter(recent.values())) <= now_ms - limits.RECENT_RENEWAL_MS:
            recent.popitem(last=False)
        has_just_renewed = recent.pop(connection, None) is not None
        is_quiet = len(recent) < limits.MIN_RENEWERS
        recent[connection] = now_ms
        if has_just_renewed or is_quiet or self._allowed_from_ms is None or now_ms < self._allowed_from_ms:
            return False
        if not self.count:  # `GroupCommit` may add its own delay
            self.due_ms = now_ms + limits.MAX_RENEWAL_DELAY_MS - limits.MAX_GROUP_DELAY_MS
        self.count += 1
        return True

    def should_wait(self, waiting: int, now_ms: int) -> bool:
        return waiting == self.count < limits.FULL_GROUP and now_ms < self.due_ms
