"""Linearizable reads in one round trip: the client reads from the leader while it fetches another voter's term.

The leader responds immediately, on the condition that a specified voter is still in its term (`TermCondition`).
If that voter confirms this in response to a request sent after the read began, no newer leader existed at the start of
the read, so the leader had every acknowledged write. This is ReadIndex (dissertation 6.4) with the client as the relay.
A term report requested before the read began, or by another client, proves nothing (read-joins-a-later-round).

This pays off only for serial reads, since concurrent reads share one ReadIndex round. If the term report is late or
has another term, the read is retried as an ordinary read.

Its gain: `benchmarks/fast_paths.py --paths term-check`.
"""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import NamedTuple

from zraft.client.core.calls.call import Call
from zraft.client.core.routing.link import Link
from zraft.client.core.routing.route import Route
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, TermCondition, TermReport, split_condition, unpack_term_report
from zraft.protocol.wire.values import WireError

# The number of serial reads after which a second connection is worth opening.
WORTHWHILE_READS = 16

# The maximum number of reads that share one check.
MAX_CHECKED_READS = 16

# How long to wait for the term report after the leader's response, before retrying the read. Both requests leave
# together, and on a slow link the small report arrives well before a large response.
TERM_REPORT_SECONDS = 0.005

# How long to skip a partner whose term report was late or failed the condition, and to pause all checks if the leader
# declines them. It is also the minimum interval between attempts to connect to a partner.
SKIP_SECONDS = 1.0


class HeldResponse(NamedTuple):
    """The leader's result of a read, which is valid only if `condition` holds."""

    call: Call
    link: Link
    condition: TermCondition
    result: bytes


class TermCheck:
    """One term request to a `partner` node, and the leader's responses that are `held` until the partner responds.

    The reads in this check have the request ids that follow `request_id`.
    """

    def __init__(self, partner: Link, request_id: int) -> None:
        self.partner = partner
        self.request_id = request_id
        self.has_responded = False
        """Whether the partner has responded, failed or timed out."""
        self.term_report: TermReport | None = None
        self.held: list[HeldResponse] = []


class TermChecks:
    """Chooses the reads and the partner for each term check, and validates the responses.

    Only the latest check counts. A new one starts only when no request to the leader is in flight and no response is
    held. `on_due` must call `take_settled`.
    """

    def __init__(self, route: Route, on_due: Callable[[float], None]) -> None:
        self._route = route
        self._on_due = on_due
        self.start_over()

    def start_over(self) -> None:
        self.due_at = inf
        self._current: TermCheck | None = None
        self._serial_reads = 0
        self._partner: Link | None = None
        self._skipped_until: dict[Link, float] = {}  # when each skipped partner may be used again
        self._paused_until = 0.0
        self._next_ping_at = 0.0

    # ---- requests ------------------------------------------------------------------------------------------------

    def begin(self, ready: list[Call], new_request_id: Callable[[], int], now: float) -> TermCheck | None:
        """Start a check for `ready`, the next calls for the leader. Return None if they should be sent normally."""
        if not ready or any(call.request.kind != RequestKind.READ or call.in_term_id for call in ready):
            return None
        if self._route.is_searching or self._route.target.pending or (self._current is not None and self._current.held):
            return None
        self._serial_reads += 1
        if self._serial_reads < WORTHWHILE_READS or now < self._paused_until:
            return None
        partner = self._partner
        if partner is None or not self._is_usable(partner, now):
            partner = self._partner = self._next_partner(now)
        self._current = None if partner is None else TermCheck(partner, new_request_id())
        return self._current

    def pause(self, now: float) -> None:
        """Suspend checks for a while, because the leader declines or does not support them."""
        self._paused_until = now + SKIP_SECONDS

    # ---- responses -----------------------------------------------------------------------------------------------

    def on_conditional(self, call: Call, link: Link, body: bytes, now: float) -> bool:
        """Hold a conditional response from the leader. Return False if it is malformed or from an older check."""
        check = self._current
        if check is None or call.in_term_id < check.request_id:
            return False
        try:
            condition, result = split_condition(body)
        except WireError:
            return False
        check.held.append(HeldResponse(call, link, condition, result))
        self.due_at = min(self.due_at, now if check.has_responded else now + TERM_REPORT_SECONDS)
        return True

    def on_term_report(self, link: Link, request_id: int, status: int, body: bytes) -> None:
        """Handle a response that matches no call, and may therefore be the partner's term report."""
        check = self._current
        if check is None or request_id != check.request_id or link is not check.partner or check.has_responded:
            return
        check.has_responded = True
        if check.held:
            self.due_at = 0.0
        if status == ResponseStatus.OK:
            with suppress(WireError):
                check.term_report = unpack_term_report(body)

    def on_send_failed(self, link: Link) -> None:
        """Stop waiting for a term report from `link`, because a send to it has failed."""
        if self._current is not None and self._current.partner is link:
            self._current.has_responded = True

    def tick(self, now: float) -> None:
        self._on_due(now)

    def take_settled(self, now: float) -> tuple[list[HeldResponse], list[Call]]:
        """Finish the check. Return the confirmed responses, and the reads that must be retried."""
        check = self._current
        assert check is not None
        check.has_responded = True
        held, check.held = [each for each in check.held if not each.call.done], []
        self.due_at = inf
        valid = [each for each in held if each.condition.holds(check.term_report)]
        refuted = [each.call for each in held if not each.condition.holds(check.term_report)]
        if refuted:
            self._skipped_until[check.partner] = now + SKIP_SECONDS
        return valid, refuted

    # ---- partners ------------------------------------------------------------------------------------------------

    def _is_usable(self, link: Link, now: float) -> bool:
        route = self._route
        return (
            link is not route.target
            and link.connected
            and link.may_send(now)
            and not link.is_dead(now)
            and now >= self._skipped_until.get(link, 0.0)
            and route.links.get(link.endpoint) is link
        )

    def _next_partner(self, now: float) -> Link | None:
        """Return a connected partner. If there is none, ping a node to open a connection, and return None."""
        self._skipped_until = {link: until for link, until in self._skipped_until.items() if now < until}
        others = [link for link in self._route.known_links() if link is not self._route.target]
        usable = next((link for link in others if self._is_usable(link, now)), None)
        unconnected = [link for link in others if not link.connected]
        if usable is None and unconnected and now >= self._next_ping_at:
            min(unconnected, key=lambda link: link.dead_until).request_ping()
            self._next_ping_at = now + SKIP_SECONDS
        return usable
