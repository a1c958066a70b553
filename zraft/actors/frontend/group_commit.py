"""Decides when the frontend forwards requests, so that many connections share one log write or ReadIndex round.

A round costs as much CPU time as dozens of requests. So while many requests are in progress, new ones wait until they
are as many, which happens sooner as responses arrive. A lightly loaded node never waits.

Reads and writes form separate groups, so that writes that wait for a slow disk do not delay reads.
"""

from __future__ import annotations

MIN_IN_PROGRESS = 4
FULL_GROUP = 128
MAX_DELAY_MS = 2


class GroupCommit:
    """`due_ms` is the time at which the waiting requests must be forwarded, or None if none are waiting."""

    def __init__(self) -> None:
        self.due_ms: int | None = None

    def should_wait(self, waiting: int, in_progress: int, now_ms: int) -> bool:
        due_ms = now_ms + MAX_DELAY_MS if self.due_ms is None else self.due_ms
        waits = in_progress >= MIN_IN_PROGRESS and waiting < min(in_progress, FULL_GROUP) and now_ms < due_ms
        self.due_ms = due_ms if waits else None
        return waits
