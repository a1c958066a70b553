"""A slow, full or failing disk, in place of the real one if the node's config has `chaos: true`."""

from __future__ import annotations

import errno
import time
from collections.abc import Callable, Sequence
from random import Random

from zraft.faults.state import Faults
from zraft.storage import RealDisk

LOOK_MS = 20
"""How often a slow operation checks whether the fault has been replaced."""


class FaultyDisk(RealDisk):
    """The real disk, with the faults of `DiskRule`. `sleep`: takes seconds, LOOK_MS at most."""

    def __init__(self, faults: Faults, rng: Random, sleep: Callable[[float], None] = time.sleep) -> None:
        super().__init__()
        self._faults = faults
        self._rng = rng
        self._sleep = sleep

    def write(self, handle: int, offset: int, parts: Sequence[bytes]) -> None:
        self._slow_down()
        if self._faults.disk.full:
            raise OSError(errno.ENOSPC, "No space left on device, by an injected fault")
        super().write(handle, offset, parts)

    def sync(self, handle: int) -> None:
        self._slow_down()
        self._fail_sync()
        super().sync(handle)

    def sync_directory(self, path: str) -> None:
        self._slow_down()
        self._fail_sync()
        super().sync_directory(path)

    def _slow_down(self) -> None:
        """Wait for as long as the rule says, or until it is replaced."""
        self._faults.refresh()
        rule = self._faults.disk
        least_ms, most_ms = rule.slow_ms
        left_ms = self._rng.uniform(least_ms, most_ms) if most_ms else 0
        while left_ms > 0 and self._faults.disk is rule:
            self._sleep(min(left_ms, LOOK_MS) / 1000)
            left_ms -= LOOK_MS
            self._faults.refresh()

    def _fail_sync(self) -> None:
        if self._faults.disk.fail_sync:
            raise OSError(errno.EIO, "Input/output error, by an injected fault")
