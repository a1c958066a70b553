"""Matches each response with its call, and then completes the call, retries it or holds it."""

from dataclasses import dataclass, field
from math import inf
from typing import Any

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.deferrals import Deferrals
from zraft.client.core.calls.denials import Denials
from zraft.client.core.calls.outbox import (
    HEADING_ID,
    RequestOutbox,
    split_pending,
    split_request_id,
    split_results,
)
from zraft.client.core.calls.pending import Calls
from zraft.client.core.cluster.cluster_check import ClusterCheck
from zraft.client.core.cluster.discovery import Discovery, Leaderless
from zraft.client.core.leases.renewals import KeptLeases
from zraft.client.core.overload.throttles import Throttles
from zraft.client.core.reads.deferred import MALFORMED, DeferredResults, can_defer, malformed
from zraft.client.core.reads.responders import Responders
from zraft.client.core.reads.spread import Spread
from zraft.client.core.reads.term_check import TermChecks
from zraft.client.core.request_types import PLACEHOLDER_RESULT, rejection
from zraft.client.core.routing.connection_log import ConnectionLog
from zraft.client.core.routing.failover import Failover
from zraft.client.core.routing.leader_probe import LeaderProbe
from zraft.client.core.routing.link import Link
from zraft.client.core.routing.question import take_lost
from zraft.client.core.routing.route import Route, last_error
from zraft.client.core.watches.streams import Streams
from zraft.protocol.codec import ResultCode, decode_result
from zraft.protocol.kinds import STREAM_KINDS, RequestKind
from zraft.protocol.rejections import LACKS_STATE, Reason, classify, is_unknown_kind
from zraft.protocol.wire.clients import LEADER_ONLY, ResponseStatus, split_partial, unpack_responses, unpack_term_report
from zraft.protocol.wire.values import WireError

# These statuses prove that an attempt had no effect.
_PERMANENT_REJECTIONS = frozenset((ResponseStatus.INVALID, ResponseStatus.REFUSED, ResponseStatus.FORBIDDEN))
_REJECTIONS = _PERMANENT_REJECTIONS | {ResponseStatus.NOT_LEADER, ResponseStatus.BUSY, ResponseStatus.OTHER_CLUSTER}

# Looking up an enum member for each response would be slow.
_STATUS_OK, _PARTIAL, _RESULT_OK = ResponseStatus.OK, ResponseStatus.PARTIAL, ResultCode.OK
_READ_HERE, _FEED = RequestKind.READ_HERE, RequestKind.FEED


@dataclass(eq=False)
class Responses:
    """The receiving side of `ClientCore`, whose parts learn from the responses."""

    _route: Route
    _calls: Calls
    _outbox: RequestOutbox
    _failover: Failover
    _cluster: ClusterCheck
    _checks: TermChecks
    _discovery: Discovery
    _leaderless: Leaderless
    _leader_probe: LeaderProbe
    _denials: Denials
    _streams: Streams
    _responders: Responders
    _log: ConnectionLog
    _throttles: Throttles
    _spread: Spread
    _deferrals: Deferrals
    _leases: KeptLeases
    handshake_seconds: float = 0.0
    _deferred: DeferredResults = field(default_factory=DeferredResults)

    def on_frame(self, endpoint: str, frame: bytes, now: float) -> bool:
        """Process a frame. Return False if it was only a keepalive, or a batch of a stream."""
        link = self._route.links.get(endpoint)
        if link is None:
            return True  # a late response on a dropped link
        try:
            frontend_id, items = unpack_responses(frame)
        except WireError as error:
            link.on_malformed_frame(str(error))
            self._route.hang_up(link)
            self._failover.fail_over(link, now)
            return True
        if not items:
            if not link.on_keepalive(now):
                return False
            self._join_fleet(now)
        is_mere_batch = len(items) == 1 and items[0][1] == _PARTIAL and link.is_calm and not self._route.is_searching
        if link.holds_calls:
            self._route.on_silence_ended(link)
        previous_frame_at = link.heard_at
        link.on_frame(now)
        link.responder = self._responders.of(frontend_id)
        if self._discovery.due_at == inf and self._cluster.is_agreed:
            self._discovery.due_at = now
        if items and items[-1][0] == HEADING_ID and items[-1][1] == _STATUS_OK:
            self._spread.on_advice(link, items[-1][2], now)
        oldest_id = next(iter(link.pending), 0)
        for wire_id, status, body in items:
            request_id, count = split_request_id(wire_id)
            if request_id > link.reached_id:
                link.reached_id = request_id
            if request_id == oldest_id:
                link.on_oldest_response(now)
            if count == 1:
                self._on_response(link, request_id, status, body, now)
                continue
            bodies = split_results(body, count) if status == ResponseStatus.OK else [body] * count
            for one, its_body in enumerate(bodies, start=request_id):
                self._on_response(link, one, status, its_body, now)
        if now >= self._checks.due_at:
            self.settle_checks(now)
        if frontend_id != link.frontend_id:
            self._failover.on_frontend_restart(link, frontend_id, previous_frame_at)
        return not is_mere_batch or self._outbox.is_waiting() or self._spread.checks_feeds or bool(link.unwanted_ids)

    def _join_fleet(self, now: float) -> None:
        """Send what is nearly due. The node has woken many clients at once, whose requests then share its wake-ups."""
        if self._leases.hurry(now) or self._leases.is_empty:
            self._discovery.join(now)

    def _on_response(self, link: Link, request_id: int, status: int, body: bytes, now: float) -> None:
        current = link.pending.pop(request_id, None)
        if current is None:
            if status == _PARTIAL:
                return self._on_partial(link, request_id, body, now)
            if (current := link.watches.pop(request_id, None)) is not None:
                link.on_watch_response(current, now)
        call = current or link.lost.pop(request_id, None)
        if call is None:
            return self._on_response_without_call(link, request_id, status, body, now)
        if current is not None:
            call.link = None
        is_rejected_stream = status != _STATUS_OK and call.request.kind in STREAM_KINDS
        if is_rejected_stream and is_unknown_kind(body.decode(errors="replace")):  # by a node of 0.16.0
            link.responder.stream_kind = RequestKind.STREAM
            if current is None:
                return
            if call.request.kind is _FEED:
                return self._outbox.add(call)
        if request_id == call.spread_id and not self._spread.accepts(call, link, status, body, now):
            if current is not None:
                self._outbox.put_back(call)
        elif request_id == call.in_term_id:
            self._on_response_in_term(call, link, status, body, current is not None, now)
        elif status == _STATUS_OK:
            self._on_ok(call, link, request_id, body, current is not None, now)
        else:
            if status in _REJECTIONS:
                call.on_rejected(request_id)
            self._on_rejection(call, link, status, body, current is not None, now)

    def _on_partial(self, link: Link, request_id: int, body: bytes, now: float) -> None:
        call = link.watches.get(request_id)
        if call is None or call.request.kind not in STREAM_KINDS:  # it was canceled, or its retry has the same changes
            if link.responder.stream_kind is _FEED:
                link.unwanted_ids.add(request_id)
            return
        link.on_watch_response(call, now)
        if call.request.kind is _FEED:
            link.on_feed_response(call, now)
        since, result = split_partial(body)
        try:
            batch = call.request.convert(decode_result(result))
        except MALFORMED as error:
            return self._calls.give_up(call, malformed(link.endpoint, error))
        if self._route.settled(link):
            self._on_leader_found(link, now)
        self._cluster.revision_cluster_id = self._cluster.cluster_id
        if not batch.changes:  # it takes the place of a keepalive
            self._join_fleet(now)
        if not batch.changes or call.request.is_for_leader:
            call.request, self._spread.checks_feeds = call.request._replace(is_for_leader=False), True
        self._streams.on_partial(call, since, batch)

    def _on_response_without_call(self, link: Link, request_id: int, status: int, body: bytes, now: float) -> None:
        if request_id == HEADING_ID:
            self._on_not_forwarded(link, status, body, now)
        elif request_id == link.question.id:
            held = split_pending(body) if status == _STATUS_OK else ()
            self._failover.retry_lost(link, take_lost(link, held, now), now)
        elif request_id == link.timed_ping_id:
            link.on_timed_ping_response(now)
        elif request_id != link.leader_probe_id:
            self._checks.on_term_report(link, request_id, status, body)  # or a ping or completed call
            self._throttles.on_late_response(request_id, status == _STATUS_OK)
        elif status == ResponseStatus.OK and body == LEADER_ONLY:
            former = self._route.target
            if self._leader_probe.is_same_node(link, now) or (self._route.is_forwarding and former.is_busy(now)):
                return  # in either case, moving would only send the calls again
            self._route.leads(link)
            if former is not link:
                self._failover.reroute(former)
            for other in self._route.links.values():  # the search may have left calls at the former leader
                if other.responder is not link.responder:
                    self._failover.reroute(other)

    def _on_not_forwarded(self, link: Link, status: int, body: bytes, now: float) -> None:
        """Handle a response to FORWARD, which is sent only if something is wrong."""
        if status == ResponseStatus.UNKNOWN:  # the leader has changed, or the tunnel to it has closed
            self._failover.reroute(link)
            self._route.on_busy(link, now)  # backs off, because the retries may get the same response

    def _on_response_in_term(self, call: Call, link: Link, status: int, body: bytes, current: bool, now: float) -> None:
        """Handle the response to a READ_IN_TERM. `current` is false if the call has been retried as a plain READ."""
        if status == ResponseStatus.IN_TERM:
            if current and not self._checks.on_conditional(call, link, body, now):
                self._outbox.put_back(call)
        elif status == ResponseStatus.OK:
            self._checks.pause(now)  # the leader prefers to confirm its leadership itself
            self._on_ok(call, link, call.in_term_id, body, current, now)
        elif status == ResponseStatus.INVALID:  # an invalid query fails as a READ too, which reports the error
            self._checks.pause(now)
            if current:
                self._outbox.put_back(call)
        else:
            self._on_rejection(call, link, status, body, current, now)

    def settle_checks(self, now: float) -> None:
        """Deliver the conditional responses that were confirmed, and retry the other reads."""
        valid, refuted = self._checks.take_settled(now)
        for held in valid:
            self._on_ok(held.call, held.link, held.call.in_term_id, held.result, True, now)
        for call in reversed(refuted):
            self._outbox.put_back(call)

    def _on_ok(self, call: Call, link: Link, request_id: int, body: bytes, current: bool, now: float) -> None:
        kind = call.request.kind
        if not call.pinned and request_id != call.spread_id:
            link.responder.mark = self._responders.mark
        try:
            if kind.uses_keys:
                is_deferred = call.request.is_page and call.may_defer and can_defer(body)
                result = (_RESULT_OK,) if is_deferred else decode_result(body)
                if kind == _READ_HERE:
                    self._route.close_kept_spares()  # this client may never need the leader
                elif self._route.settled(link):
                    self._on_leader_found(link, now)
                if result[0] != _RESULT_OK and result[0] != call.request.accepted_code:
                    self._on_result(call, link, request_id, result, current)
                    return
                if is_deferred:
                    value: Any = self._deferred.of(call.request, link.endpoint, body)
                else:
                    value = call.request.convert(result)
            else:
                value = call.request.convert((0, body))
                if call.pinned and current:
                    link.on_round_trip(now - call.sent_at)
                    self.handshake_seconds = link.handshake_seconds
                if kind == RequestKind.TERM and (report := unpack_term_report(body)):
                    link.responder.term = report.term
        except MALFORMED as error:
            self._calls.give_up(call, malformed(link.endpoint, error))
            return
        if (origin := call.request.origin) is not None and not origin.cluster_id:
            origin.cluster_id = self._cluster.cluster_id
        if call.request.returns_revision:
            self._cluster.revision_cluster_id = self._cluster.cluster_id
        self._calls.end(call)
        call.on_done(value, None)

    def _on_result(self, call: Call, link: Link, request_id: int, result: tuple[Any, ...], current: bool) -> None:
        """Handle a state machine result other than OK."""
        code = result[0]
        if call.placeholder is not None and result == PLACEHOLDER_RESULT:
            call.on_all_rejected()
            if current:
                self._deferrals.renumber(call)
        elif code == ResultCode.BAD_COMMAND:
            text = str(result[1]) if len(result) > 1 else "unknown command"
            self._calls.reject(call, text, link.endpoint)
        elif code == ResultCode.SESSION_UNKNOWN and call.session is not None:
            call.on_rejected(request_id)
            if current:
                self._deferrals.on_session_unknown(call)
        elif code == ResultCode.TOO_MANY_UNANSWERED and call.session is not None:
            call.on_rejected(request_id)
            if current and len(result) > 1:
                self._deferrals.on_deferred(call, int(result[1]))
            elif current:
                self._deferrals.on_deferred_at_level_5(call)
        elif (error := rejection(call.request, code, result[-1])) is not None:
            self._calls.end(call)
            call.on_done(None, error)
        else:  # a code from a newer version, or ALREADY_ANSWERED, which is impossible for an unsettled number
            self._calls.give_up(call, f"unexpected result code {code}")

    def _on_rejection(self, call: Call, link: Link, status: int, body: bytes, current: bool, now: float) -> None:
        """Handle a response status other than OK. `current` is false if the call has already been retried."""
        text = body.decode(errors="replace")
        if status in _PERMANENT_REJECTIONS:
            if classify(text) is Reason.CREDENTIALS_UNKNOWN and self._denials.due_at != inf:
                return self._denials.hold(call, link, text, current, now)
            if status == ResponseStatus.FORBIDDEN and classify(text) is not Reason.DENIED:
                self._route.hang_up_idle()  # to pick up rotated credentials
            return self._calls.reject(call, text or "rejected by the node", link.endpoint, status)
        if status not in _REJECTIONS and (status != ResponseStatus.UNKNOWN or not call.request.repeatable):
            return self._calls.give_up(
                call, f"{link.endpoint} does not know the outcome of the request (status {status})"
            )
        if not current:
            if status == ResponseStatus.NOT_LEADER:
                self._route.late_hint(text)
            return
        error = last_error(link.endpoint, status, text)
        if status == ResponseStatus.NOT_LEADER and self._route.is_lost(text, now):
            error += ", which this client cannot reach"
        if status == ResponseStatus.BUSY and (reason := classify(text)) in LACKS_STATE:
            return self._on_lack_of_state(call, link, f"{link.endpoint} serves no stale reads: {text}", reason, now)
        self._failover.note_error(error, now)
        if status == ResponseStatus.OTHER_CLUSTER:
            self._cluster.doubt(link.endpoint)
        if call.pinned:
            return self._calls.give_up(call, error)
        if status == ResponseStatus.NOT_LEADER and not text:
            self._leaderless.ask(link.endpoint, now)
        elif status != ResponseStatus.OTHER_CLUSTER:
            self._leaderless.clear()
        self._outbox.add(call)
        if status == ResponseStatus.NOT_LEADER:
            link.forget_delays()
            self._route.not_leader(link, text, now)
        elif status == ResponseStatus.OTHER_CLUSTER:
            self._route.on_lost(link, now)
        else:
            link.window.on_busy(call.request_id)
            self._route.on_busy(link, now)

    def _on_lack_of_state(self, call: Call, link: Link, error: str, reason: Reason, now: float) -> None:
        """Move a stale read to the next node at once. It is retried until its deadline, as a leader may be elected."""
        if call.pinned:
            return self._calls.give_up(call, error, reason)
        call.refusal = error
        self._outbox.add(call)
        self._route.on_attempt_lost(link, now)

    def _on_leader_found(self, link: Link, now: float) -> None:
        self._discovery.due_at = now
        self._leaderless.clear()
        self._failover.on_leader_found()
        self._cluster.on_leader_found()
        self._log.on_leader_found(link.endpoint, now)
