"""Retries a write that the state machine has deferred with TOO_MANY_UNANSWERED, or whose session has ended.

From feature level 6 on, a deferral names the first number that the session lacks. Every attempt at that or a later
number that was sent before this one and is still pending has been lost, so those are retried at once. The session's
oldest command is never deferred for a full cache, so a write keeps its number (a-quorum-serves).

At level 5, later results may fill the cache, and the client cannot acknowledge them before this write is settled. So
the write takes a new number, as it does in a new session. That is safe only if no attempt under the old number can
still be applied (exactly-once). If one may, the client first sends a placeholder under that number, which no cache
defers. The response is either the write's own result, or the placeholder's, which proves that it was not applied.
"""

from itertools import takewhile

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.calls.pending import Calls
from zraft.client.core.request_types import CLOSE_SESSION, PLACEHOLDER
from zraft.client.core.routing.route import Route
from zraft.protocol.codec import Op


class Deferrals:
    """Its methods take a call that is neither in flight nor queued."""

    def __init__(self, route: Route, calls: Calls, outbox: RequestOutbox) -> None:
        self._route, self._calls, self._outbox = route, calls, outbox
        self._searched = (0, 0)  # the latest deferral for which lost attempts were searched: (session id, missing)

    def on_deferred(self, call: Call, missing: int) -> None:
        session = call.session
        assert session is not None
        if session.is_ordered and not self._outbox.is_ordered:  # it was opened before the upgrade was finalized
            self._outbox.end_session(session)
        if self._searched != (session.id, missing):  # a batch has many deferrals
            self._searched = session.id, missing
            self._retry_lost(call, missing)
            session.narrow()
        session.rewind(missing)
        self._outbox.add(call)

    def _retry_lost(self, deferred: Call, missing: int) -> None:
        for link in self._route.links.values():
            for call in list(takewhile(lambda each: each.request_id < deferred.request_id, link.pending.values())):
                # A renewal may only be queued, in a lane of its own.
                if call.session is deferred.session and call.number >= missing and call.request.op != Op.RENEW:
                    link.presume_lost(call)
                    self._outbox.add(call)

    def on_deferred_at_level_5(self, call: Call) -> None:
        if call.may_be_applied:
            call.placeholder = PLACEHOLDER
            self._outbox.add(call)
        else:
            self.renumber(call)

    def renumber(self, call: Call) -> None:
        """Queue a write that can no longer be applied under its number."""
        session = call.session
        assert session is not None
        call.start_over()
        session.rewind(session.low_water + 1)  # so that it finds an empty cache
        self._outbox.add(call)

    def on_session_unknown(self, call: Call) -> None:
        """Neither this attempt nor a later one can take effect, but an earlier one may have."""
        assert call.session is not None
        self._outbox.end_session(call.session)
        if call.may_be_applied or call.request is CLOSE_SESSION:
            self._calls.give_up(call, "the session expired")
        else:
            call.start_over()
            self._outbox.add(call)
