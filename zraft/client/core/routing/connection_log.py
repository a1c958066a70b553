"""Reports through `logging` when an outage begins and ends: one record each, however often the client retries."""

import logging

from zraft.client.core.calls.call import Call
from zraft.errors import escape_controls
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import cluster_text

log = logging.getLogger("zraft.client")
log.addHandler(logging.NullHandler())  # otherwise Python prints warnings in programs that do not configure logging


class ConnectionLog:
    """Logs when a client cannot find a leader, loses it, or finds it again."""

    def __init__(self) -> None:
        self._was_connected = False
        self._lost_at: float | None = None

    def on_call_timed_out(self, call: Call, reason: str, now: float) -> None:
        """Log why a call that needs the leader has failed, if this client has never found one.

        Workers and waiting locks retry such calls, so for them this is the only sign of a wrong endpoint. A failed
        search would be too early, because a program may start together with its cluster.
        """
        needs_leader = not call.pinned and call.request.kind != RequestKind.READ_HERE
        if needs_leader and not self._was_connected and self._lost_at is None:
            self._lost_at = now
            log.warning("cannot connect to the cluster: %s", escape_controls(reason))

    def on_search_failed(self, reason: str, now: float) -> None:
        """Log a lost connection after all known nodes were tried without finding a leader."""
        if self._was_connected and self._lost_at is None:
            self._lost_at = now
            log.warning(
                "lost the connection to the cluster (%s); retrying", escape_controls(reason) or "no node responds"
            )

    def on_leader_found(self, endpoint: str, now: float) -> None:
        if self._lost_at is not None and not self._was_connected:
            log.info("connected to the cluster at %s", endpoint)
        elif self._lost_at is not None:
            log.info("regained the connection to the cluster at %s after %.1f s", endpoint, now - self._lost_at)
        self._was_connected, self._lost_at = True, None

    def on_replaced(self, old_id: int, new_id: int) -> None:
        text = "cluster %s was replaced by cluster %s: this client has lost its leases, locks and watches"
        log.warning(text, cluster_text(old_id), cluster_text(new_id))
