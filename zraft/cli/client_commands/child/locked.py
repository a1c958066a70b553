"""Runs a command for as long as a lock is certain to be held."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from zraft.cli.client_commands.child.process import running
from zraft.cli.client_commands.child.watchdog import EXPIRED, GRACE_SECONDS, CommandWatchdog, now
from zraft.cli.shared.program import ExitStatus, Failure

if TYPE_CHECKING:
    from zraft.recipes.lock_base import LockBase


def run_locked(lock: LockBase, name: str, ttl: float, command: Sequence[str]) -> int:
    """Return the command's exit status, once its process group has ended. Raises Failure if the lock was lost."""
    deadlines = _deadlines(lock, ttl)
    variables = {"ZRAFT_LOCK_TOKEN": str(lock.token), "ZRAFT_FENCE": f"{lock.token}:{os.fsdecode(lock.key)}"}
    with CommandWatchdog() as watchdog, running(watchdog, command, variables, deadlines) as child:
        while not child.finished and not lock.lost and watchdog.poll() is None:
            renewed = _deadlines(lock, ttl)
            if renewed[0] > deadlines[0]:
                deadlines = renewed
                watchdog.guard(child.group, *deadlines)
            child.poll()
        status, reason = child.status, lock.lost_reason
    if watchdog.returncode == EXPIRED:
        reason = "its lease was not renewed in time (the cluster was unavailable, or zraft-cli was stopped)"
    elif status is not None:
        return status if status >= 0 else 128 - status
    raise Failure(f"{name!r} was lost: {reason or 'the watchdog process was killed'}", ExitStatus.LOST)


def _deadlines(lock: LockBase, ttl: float) -> tuple[float, float]:
    """Return when to send SIGTERM and SIGKILL: before the lease expires, but leaving a third of the TTL to renew it."""
    expiry = now() - time.monotonic() + lock.valid_until
    kill_at = expiry - min(ttl / 10, 1.0)
    return kill_at - min(ttl / 5, GRACE_SECONDS), kill_at
