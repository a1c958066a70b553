"""Logs that the store or a quota is full, and counts the rejected writes."""

from __future__ import annotations

import logging
from collections import Counter

REPEAT_MS = 60_000

log = logging.getLogger(__name__)


class QuotaLog:
    """Logs each cause at most once a minute. Its text names the prefix or the owner."""

    def __init__(self) -> None:
        self.rejections = 0
        self._quiet_until_ms: dict[str, int] = {}

    def take(self, rejections: Counter[str], has_clients: bool, now_ms: int) -> None:
        """Report and clear the state machine's rejections, unless it was only replaying or following the log."""
        if has_clients:
            self.rejections += rejections.total()
            for text in rejections:
                if now_ms >= self._quiet_until_ms.get(text, 0):
                    self._quiet_until_ms = {each: ms for each, ms in self._quiet_until_ms.items() if ms > now_ms}
                    self._quiet_until_ms[text] = now_ms + REPEAT_MS
                    log.warning("rejecting writes: %s", text)
        rejections.clear()
