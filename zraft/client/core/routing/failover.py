"""Moves calls away from links that are down, silent or without a leader, and remembers why.

`link` says when an attempt counts as lost, and `route` chooses the next node.
"""

from collections.abc import Callable, Sequence
from math import inf

from zraft.client.core.calls.call import Call, OnDone
from zraft.client.core.calls.outbox import (
    RequestOutbox,
)
from zraft.client.core.calls.pending import Calls
from zraft.client.core.request_types import READ_ANYTHING, Request
from zraft.client.core.routing.link import PING_AFTER_SECONDS, Link, LinkState
from zraft.client.core.routing.question import scan
from zraft.client.core.routing.route import RECONNECT_SECONDS, Route
from zraft.protocol.kinds import RequestKind

ERROR_SECONDS = 1.0  # a failure that persists recurs within this time, because calls are retried
SEARCH_SECONDS = 5.0  # the timeout of the read that looks for the leader; it is repeated while calls wait

# How long a client stays with a leader that ignores a ping, because it may have become busy at once. A successor ends
# the wait by responding to `LeaderProbe`. The search is needed only if the client does not know or reach the leader.
SILENT_LEADER_SECONDS = 1.0


class Failover:
    """Retries the calls of failed links. `tick` must be called by the route's `next_wakeup`."""

    def __init__(
        self, route: Route, calls: Calls, outbox: RequestOutbox, submit: Callable[[Request, float, OnDone], Call]
    ) -> None:
        self._route = route
        self._calls = calls
        self._outbox = outbox
        self._submit = submit
        self._search_read: Call | None = None  # see `look_for_leader`
        self._has_reconnected = False  # since the leader was last found
        self._last_error = ""  # the most recent failure, for error messages
        self._last_error_at = -inf

    def tick(self, now: float) -> None:
        """Ping the links that are quiet, and leave those that have failed."""
        target, outbox = self._route.target, self._outbox
        unreachable = target.send_failed_at is not None and not target.pending and target.may_send(now)
        if unreachable and (outbox.has_calls() or outbox.renewals):
            self.fail_over(target, now)
        for link in list(self._route.links.values()):
            if now >= link.reconnect_at or link.stays_leaderless(now):
                self._give_up_connection(link, now)
            if link.pending or link.watches:
                self._check_link(link, now)

    def look_for_leader(self, now: float) -> None:
        """Search with a cheap read, if the other calls cannot: watches and large writes wait for the search's end."""
        if self._search_read is None or self._search_read.done:
            self._search_read = self._submit(READ_ANYTHING, now + SEARCH_SECONDS, lambda value, error: None)

    def on_leader_found(self) -> None:
        """After a reconnection, reset the delays of retries. They were for the node behind the old connection."""
        if self._has_reconnected:
            self._has_reconnected = False
            for call in self._calls.live:
                call.backoff_factor = 1

    def _check_link(self, link: Link, now: float) -> None:
        is_silent = link.ignores_ping(now)
        if is_silent or (link.holds_calls and not self._route.is_searching):
            self.fail_over(link, now, is_silent)
        elif lost := scan(link, now):
            self.retry_lost(link, lost, now)

    def retry_lost(self, link: Link, calls: Sequence[Call], now: float) -> None:
        """Retry calls on another node first, because this one may hang."""
        if calls:
            self._retry(link, calls, "does not respond")
            self._route.on_attempt_lost(link, now)

    def fail_over(self, link: Link, now: float, is_silent: bool = False) -> None:
        """Fail over from a link that is down or silent.

        A silent link may just be transferring a large message, so its calls move only after another node has proved to
        be the leader. Calls that need no leader move immediately.
        """
        why = link.last_error or link.describe_failure(link.connected, self._route.has_heard_any)
        # Behind a load balancer, the addresses that the members advertise never work, and explain nothing.
        if link.connected or link.endpoint in self._route.given or not self.current_error(now):
            self.note_error(f"{link.endpoint} {why}", now)
        if is_silent:
            was_silent = link.state is LinkState.SILENT
            self._route.on_silent(link, now)
            if self._has_no_alternative(link) and link.prolong_silence(SILENT_LEADER_SECONDS, now):
                if not was_silent:
                    link.request_ping()  # a restarting frontend may have lost the first one
                return
        link.begin_waiting(now)
        if link is not self._route.target and not self._route.is_searching:
            link.on_stalled()
        calls = [call for call in link.calls() if not call.pinned and call.request.repeatable]
        may_wait = is_silent and (self._route.is_searching or link is self._route.target)
        movable = [call for call in calls if not may_wait or self._moves_without_leader(call)]
        self._retry(link, movable, why)
        self._route.on_lost(link, now, len(movable) < len(calls))

    def reroute(self, link: Link) -> None:
        """Retry the calls for the leader on `link`. Those that cannot be repeated may still get their response."""
        self._retry(link, [call for call in link.calls() if not call.pinned and call.request.repeatable], "")

    def on_frontend_restart(self, link: Link, frontend_id: int, last_seen_at: float) -> None:
        """Retry the calls that were sent before the node's frontend restarted, because it has lost them.

        The restart may be older than a call that was sent on an idle link. If that call cannot be retried, it waits
        for its response instead of failing.
        """
        link.on_frontend_restart(frontend_id)
        for call in link.calls():
            if not call.request.repeatable and call.sent_at > last_seen_at + PING_AFTER_SECONDS:
                call.sent_frontend_id = frontend_id
        orphans = [call for call in link.calls() if call.sent_frontend_id not in (None, frontend_id)]
        self._retry(link, orphans, "was restarted")

    def _give_up_connection(self, link: Link, now: float) -> None:
        """Reconnect a link that stays silent or leaderless, so that a load balancer can choose another node."""
        if link.is_moving(now) or not self.reconnect(link):
            link.reconnect_later(now + RECONNECT_SECONDS)

    def reconnect(self, link: Link) -> bool:
        """Close the connection and retry its calls. Return False instead if one of them could not be retried."""
        calls = link.calls()
        if not all(call.request.repeatable for call in calls):
            return False
        if link.state is LinkState.SILENT:
            for call in calls:
                call.reconnects += 1
        self._retry(link, calls, "")
        self._has_reconnected = True
        link.on_reconnect()
        self._route.hang_up(link)
        return True

    def _has_no_alternative(self, link: Link) -> bool:
        """Return whether `link` goes directly to the last known leader, and no other node could serve its calls."""
        route = self._route
        is_leader = link is route.target and not (route.is_searching or route.is_forwarding)
        is_member = is_leader and link in route.known_links()
        return is_member and not any(call.request.kind is RequestKind.READ_HERE for call in link.pending.values())

    def _moves_without_leader(self, call: Call) -> bool:
        # A stale read tries each node only once, because repeating a large response would congest a slow link.
        may_move = call.request.kind == RequestKind.READ_HERE and len(call.earlier) + 1 < len(self._route.endpoints)
        return may_move or call is self._search_read

    def _retry(self, link: Link, calls: Sequence[Call], why: str) -> None:
        """Retry, in their original order, calls whose latest attempt on `link` appears to be lost."""
        for call in reversed(calls):
            if call.request.repeatable:
                link.presume_lost(call)
                self._outbox.put_back(call)
            else:
                self._calls.give_up(call, f"{link.endpoint} {why}")

    def note_error(self, text: str, now: float) -> None:
        self._last_error, self._last_error_at = text, now

    def current_error(self, now: float) -> str:
        """Return the most recent failure, or "" if it has stopped recurring although nodes have responded."""
        is_old = now - self._last_error_at > ERROR_SECONDS
        is_over = is_old and any(link.heard_at >= self._last_error_at for link in self._route.links.values())
        return "" if is_over else self._last_error
