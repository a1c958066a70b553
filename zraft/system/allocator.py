"""Makes glibc return the memory of large frames to the system.

By default glibc raises its mmap threshold to the largest block that was freed. After that, a burst of large frames
stays in the heap of whichever thread allocated it, and each thread has a heap of its own.
"""

from __future__ import annotations

import ctypes
from contextlib import suppress

MMAP_THRESHOLD_BYTES = 4 * 1024 * 1024
"""Above the size of ordinary batches, which would otherwise cost a page fault for every 4 KiB."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def release_large_blocks() -> None:
    """Set fixed thresholds for this process. Does nothing with other C libraries."""
    with suppress(AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        mallopt(_M_TRIM_THRESHOLD, 2 * MMAP_THRESHOLD_BYTES)
