"""Reports through `logging` when a client loses and regains its cluster: one record each, however often it retries."""

from __future__ import annotations

import logging
from math import inf

from zraft.errors import escape_controls
from zraft.protocol.wire.clients import cluster_text

log = logging.getLogger("zraft.client")
log.addHandler(logging.NullHandler())  # otherwise Python prints warnings in programs that do not configure logging

FIRST_CONNECTION_SECONDS = 5.0
"""A program may start together with its cluster, so the first search can fail for this long without a warning."""


class ConnectionLog:
    """Logs when a client cannot reach a leader, and when it can again.

    Locks and workers wait through any outage, so for them this is the only sign of a wrong endpoint.
    """

    def __init__(self) -> None:
        self._was_connected = False
        self._failing_since = inf
        self._has_warned = False  # of the current outage

    def on_search_failed(self, reason: str, now: float) -> None:
        """Record that all known nodes were tried without finding a leader."""
        if self._has_warned:
            return
        self._failing_since = min(self._failing_since, now)
        if self._was_connected:
            text = "lost the connection to the cluster (%s); retrying"
        elif now - self._failing_since >= FIRST_CONNECTION_SECONDS:
            text = "cannot connect to the cluster (%s); retrying. Check the endpoints, and that the nodes are running"
        else:
            return
        self._has_warned = True
        log.warning(text, escape_controls(reason) or "no node responds")

    def on_leader_found(self, endpoint: str, now: float) -> None:
        if self._has_warned:
            event = "regained the connection" if self._was_connected else "connected"
            log.info("%s to the cluster at %s after %.1f s", event, endpoint, now - self._failing_since)
        self._was_connected = True
        self._failing_since = inf
        self._has_warned = False

    def on_replaced(self, old_id: int, new_id: int) -> None:
        text = "cluster %s was replaced by cluster %s: this client has lost its leases, locks and watches"
        log.warning(text, cluster_text(old_id), cluster_text(new_id))
