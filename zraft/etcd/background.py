"""Error handling for the tasks and callbacks that no request awaits."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

log = logging.getLogger(__name__)


@contextmanager
def surviving(activity: str) -> Iterator[None]:
    """Log an unexpected exception, and continue after the block. asyncio would log it only once its task is freed."""
    try:
        yield
    except Exception:
        log.exception("%s failed", activity)
