"""Decides whether a child is replaced after its handler has raised an ordinary exception.

The child may be broken, as by a leak, and the attempt may have left processes that would run beside its retry. A
replacement cures both, but takes time, and kills the whole process group. Helpers that loading the handler has started
do not count, because the next child starts its own. The first row that applies decides:

| processes of jobs | the child |
| --- | --- |
| none are running | is replaced, if that keeps restarts within `RESTART_SHARE` of the time |
| some already ran when the attempt began | stays: they belong to earlier jobs, and may have started the others |
| only the attempt's | is replaced, whatever that costs |
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from time import monotonic

RESTART_SHARE = 0.1
BROKEN_AFTER_JOBS = 3
SPARE_RESTARTS = 2
"""Reserved for a child that fails `BROKEN_AFTER_JOBS` jobs in a row, and would soon fail the whole backlog."""


class Budget:
    """The time for restarts of one worker's successive children."""

    def __init__(self) -> None:
        self._paid_at = monotonic()
        self._last_price = 0.0
        self.failed_in_a_row: set[str] = set()

    @property
    def allows_restart(self) -> bool:
        spare = SPARE_RESTARTS if len(self.failed_in_a_row) >= BROKEN_AFTER_JOBS else 0
        return self._paid_at <= monotonic() + spare * self._last_price

    def charge(self, seconds: float) -> None:
        if self.allows_restart:  # or restarts that were not optional could build up a debt of hours
            self._last_price = seconds / RESTART_SHARE
            self._paid_at = max(self._paid_at, monotonic()) + self._last_price
        self.failed_in_a_row.clear()


class Group:
    """The process group of a child."""

    def __init__(self, leader: int) -> None:
        self._leader = leader
        self._helpers: set[int] | None = None
        self._empty_at = b""

    def has_job_processes(self) -> bool:
        """Return whether a process may be running that was not at the first call, which precedes the first job."""
        newest = _read("/proc/sys/kernel/ns_last_pid")
        if newest and newest == self._empty_at:  # no process has started since, so most jobs need no scan
            return False
        members = self._members()
        self._helpers = members if self._helpers is None else self._helpers & members
        if self._leader not in members or members - self._helpers:  # the former without /proc, as on macOS
            return True
        self._empty_at = newest
        return False

    def _members(self) -> set[int]:
        members = set()
        with suppress(OSError):
            for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
                with suppress(OSError):  # it has just ended
                    if os.getpgid(pid) == self._leader and not _has_exited(pid):
                        members.add(pid)
        return members


def _has_exited(pid: int) -> bool:
    return _read(f"/proc/{pid}/stat").rpartition(b") ")[2][:1] in (b"", b"Z")


def _read(path: str) -> bytes:
    with suppress(OSError):
        return Path(path).read_bytes()
    return b""
