"""Measures how long the system was suspended, because leases keep expiring during that time."""

from __future__ import annotations

import time

# On Linux and macOS, `time.monotonic` stops during suspend. These clocks keep running.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def slept() -> float:
    """Return the seconds spent in system suspend, plus an arbitrary constant."""
    return 0.0 if _CLOCK is None else time.clock_gettime(_CLOCK) - time.monotonic()
