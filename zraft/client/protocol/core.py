"""The client's protocol, pure: no sockets, no clock, no threads.

Time is handed in as `now`, monotonic seconds. Whoever runs a core does, again and again:

    for each frame that arrived:          core.on_frame(endpoint, frame, now)
    core.tick(now)                        # after the frames: what has arrived must not count as silence
    for endpoint in core.dropped_endpoints():
        close the DEALER there, if there is one
    for outgoing in core.frames_to_send(now):
        send outgoing.frame on a DEALER connected to outgoing.endpoint (opened when first named), without blocking;
        where ZeroMQ refuses:             core.on_send_failed(outgoing, now)
    sleep until a socket has something, or until core.next_wakeup(now), of the same now: what came due since then
        has not been looked at;
        where one of core.refused_endpoints() became writable: core.on_writable(endpoint, now)

`submit` takes a request at any time between these; its `on_done(value, error)` is called exactly once, from within
one of the methods here (or `submit` itself, on a closed core).

Exactly once: a write keeps its session and its number however often it is sent, alone or with others in a batch, and a
node applies the first copy and answers the others alike. Both mean something in one cluster only (`cluster_check`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Any

from zraft.client.connection_log import ConnectionLog
from zraft.client.leases import KeptLeases
from zraft.client.protocol.calls import CLOSED, Calls
from zraft.client.protocol.carry_over import CarryOver, with_void_fences
from zraft.client.protocol.cluster_check import ClusterCheck
from zraft.client.protocol.discovery import ASK_ENDPOINTS, Discovery
from zraft.client.protocol.link import REFUSED_GRACE_SECONDS, Call, Link, OnDone
from zraft.client.protocol.outbox import Outbox, Outgoing, number, split_request_id, split_results
from zraft.client.protocol.route import Random, Route, trouble, why_late
from zraft.client.protocol.session import Session
from zraft.client.protocol.term_check import TermChecks
from zraft.client.requests import CLOSE_SESSION, OPEN_SESSION, READ_HERE, Request, get_value, refusal
from zraft.errors import InvalidRequest, ZraftError
from zraft.statemachine.codec import CodecError, ResultCode, decode_result, decode_revisions
from zraft.wire import KINDS_WITH_RESULT, ReplyStatus, WireError, unpack_replies

OPEN_SECONDS = 5.0  # opening a session is tried for so long at a time, as long as there are writes that need one

_IN_TERM = int(ReplyStatus.IN_TERM)
_OK, _OK_CODE = int(ReplyStatus.OK), int(ResultCode.OK)


class ClientCore:
    """One client: one session, any number of requests in flight.

    `endpoints`: at least one, asked in this order; more are learnt from redirects, and from the nodes, which are asked
    for the members (`discovery`). `rng`: jitter for waiting.
    """

    def __init__(self, endpoints: Sequence[str], rng: Random) -> None:
        self.given_endpoints = endpoints
        self._route = Route(endpoints, rng)
        self._discovery = Discovery(self._route)
        self._outbox = Outbox()
        self._checks = TermChecks(self._route)
        self._calls = Calls()
        self._cluster = ClusterCheck(self._route, self._calls)
        self._carry_over = CarryOver(self._calls, self._outbox)
        self._log = ConnectionLog()
        self.leases = KeptLeases(self.submit)
        self._opening = False
        self._probe: Call | None = None  # see _look_for_leader
        self._trouble = ""  # the last one

    # ---- the caller's side ---------------------------------------------------------------------------------------

    @property
    def endpoints(self) -> list[str]:
        """All endpoints known: those given, then those learnt."""
        return self._route.endpoints

    def submit(self, request: Request, deadline: float, on_done: OnDone, endpoint: str | None = None) -> Call:
        """Take a request; the call returned is good for `cancel`.

        `endpoint`: ask the node there and no other; None: the leader, wherever it is.
        `on_done(value, None)` or `on_done(None, error)` is called once, at the latest shortly after `deadline`.
        """
        call = Call(request, deadline, on_done, endpoint is not None)
        error: ZraftError | None = None
        if self._calls.closed:
            error = self._calls.failure(call, self._calls.closed)
        elif request.origin is not None:
            error = self._cluster.forgotten(request.origin)
        if error is not None:
            call.done = True
            on_done(None, error)
            return call
        self._calls.add(call)
        if endpoint is not None:
            call.link = self._route.link(endpoint)
            call.link.pinned.append(call)
        else:
            self._outbox.add(call)
        return call

    def cancel(self, call: Call) -> None:
        """Forget a call: nothing more is sent for it and its `on_done` is not called. It may have taken effect."""
        if not call.done:
            self._calls.end(call)

    def close(self, deadline: float, on_closed: Callable[[], None], why: str = CLOSED) -> None:
        """Fail all calls, take no more, and end the session; `on_closed` is called when that is done or too late."""
        self._calls.closed = why
        self.leases.close(why != CLOSED)
        for call in list(self._calls.live):
            self._calls.give_up(call, why)
        self._drop_done()
        session, self._outbox.session = self._outbox.session, None
        if session is None:
            on_closed()
            return
        call = Call(CLOSE_SESSION, deadline, lambda value, error: on_closed(), False)
        self._calls.add(call)
        self._outbox.add(number(session, call))

    # ---- the network's side: out ---------------------------------------------------------------------------------

    def frames_to_send(self, now: float) -> Iterator[Outgoing]:
        """What to send now. A refusal must be reported (`on_send_failed`) before the next frame is taken."""
        route, outbox = self._route, self._outbox
        if route.all_failed:
            route.all_failed = False
            self._discovery.hurry(now)
            if route.is_searching and not self._calls.closed:
                self._log.on_search_failed(self._trouble, now)
        if now >= self._cluster.ask_at and not self._calls.closed:
            self._cluster.ask(outbox.is_waiting(), now)
        for link in list(route.links.values()):
            if link.ping_due:
                link.ping_due = False
                yield outbox.ping(link.endpoint)
            while link.pinned and now >= link.may_send_pinned_at():
                outgoing = outbox.pack_pinned(link, route.room(link), now)
                if outgoing is None:
                    break
                yield outgoing
        if now >= self._discovery.due_at and not self._calls.closed:
            link, call = self._discovery.ask(now)
            self._calls.add(call)
            yield outbox.pack_alone(link, call, now)
        if not self._cluster.is_agreed:
            return
        if outbox.writes and outbox.session is None and not self._opening:
            self._open_session(now)
        if route.is_searching and (outbox.watches or any(link.is_silent for link in route.links.values())):
            self._look_for_leader(now)
        while (outbox.ready or outbox.writes) and now >= route.hold_until and route.target.may_send(now):
            check = self._checks.begin(outbox.ready_calls(), outbox.new_request_id, now)
            outgoing = outbox.pack(route.target, route.room(route.target), now, check)
            if outgoing is None:
                break
            yield outgoing
            if check is not None:
                yield outbox.ask_term(check)
        while outbox.watches and not route.is_searching and now >= route.hold_until and route.target.may_send(now):
            outgoing = outbox.pack_watches(route.target, now)
            if outgoing is not None:
                yield outgoing

    def on_send_failed(self, outgoing: Outgoing, now: float, trouble: str = "", is_cut: bool = False) -> None:
        """ZeroMQ did not accept this frame: none of its copies exists. `trouble`: see `Link`. `is_cut`: what it had
        accepted for this endpoint is lost as well."""
        link = self._route.links[outgoing.endpoint]
        self._outbox.unsend(link, outgoing.calls)
        link.refused_at, link.trouble = now, trouble
        self._checks.on_refused(link)
        if any(call.pinned for call in outgoing.calls):
            link.pinned_hold_until = now + REFUSED_GRACE_SECONDS
        if is_cut or not outgoing.calls or (link.connected and not link.pending):
            # Silent, and now without connection; or it was connected and owes nothing: not a full queue, it is down.
            self._lose(link, now)
        for call in outgoing.calls:
            if call.request is ASK_ENDPOINTS:
                self._calls.give_up(call, f"{link.endpoint} cannot be reached")  # another link will do

    def refused_endpoints(self) -> list[str]:
        """Endpoints where ZeroMQ refused the last send: worth knowing when they become writable."""
        return [link.endpoint for link in self._route.links.values() if link.refused_at is not None]

    def dropped_endpoints(self) -> set[str]:
        """Endpoints that are not needed any more, since the last call: no members' now, and they owe nothing."""
        dropped, self._route.dropped = self._route.dropped, set()
        return dropped

    def on_writable(self, endpoint: str, now: float) -> None:
        link = self._route.links.get(endpoint)
        if link is not None:
            self._route.writable(link)

    # ---- the network's side: in ----------------------------------------------------------------------------------

    def on_frame(self, endpoint: str, frame: bytes, now: float) -> None:
        """A frame arrived from this endpoint. After one that is no reply frame the connection is made anew."""
        link = self._route.links.get(endpoint)
        if link is None:
            return  # a late answer of a node that was dropped
        try:
            life, items = unpack_replies(frame)
        except WireError as error:
            self._trouble = f"{endpoint} sent what is no answer: {error}"
            self._route.hang_up(link)
            return
        if link.is_silent:
            self._route.speaks_again(link)
        link.heard(now)
        if self._discovery.due_at == inf and self._cluster.is_agreed:
            self._discovery.due_at = now
        for wire_id, status, body in items:
            request_id, count = split_request_id(wire_id)
            link.reached_id = max(link.reached_id, request_id)
            if count == 1:
                self._on_reply(link, request_id, status, body, now)
                continue
            bodies = split_results(body, count) if status == _OK else [body] * count
            if status == _OK and (revisions := decode_revisions(bodies)):
                self._on_sets(link, request_id, bodies, revisions, now)
                continue
            for one, its_body in enumerate(bodies, start=request_id):
                self._on_reply(link, one, status, its_body, now)
        if now >= self._checks.due_at:
            self._settle_checks(now)
        if life != link.life:
            self._on_new_life(link, life)
        if self._cluster.round is not None:
            self._settle_cluster(now)

    def _on_sets(self, link: Link, first: int, bodies: Sequence[bytes], revisions: Sequence[int], now: float) -> None:
        """A batch of sets was answered, whose first has this id. Like `_on_reply`, quicker for those sent once."""
        pending, live = link.pending, self._calls.live
        if self._route.settled(link):
            self._on_leader_found(link, now)
        for one, revision in enumerate(revisions, start=first):
            call = pending.get(one)
            if call is None or call.session is None or call.earlier:
                self._on_reply(link, one, _OK, bodies[one - first], now)
                continue
            del pending[one], live[call]
            call.done = True
            call.session.settle(call.number)
            call.on_done(call.request.convert((_OK_CODE, revision)), None)

    def _on_reply(self, link: Link, request_id: int, status: int, body: bytes, now: float) -> None:
        current = link.pending.pop(request_id, None) or link.watches.pop(request_id, None)
        call = current or link.lost.pop(request_id, None)
        if call is None:
            return self._checks.on_statement(link, request_id, status, body)  # or a ping, or a call that is over
        if current is not None:
            call.link = None
        if request_id == call.in_term_id:
            self._on_reply_in_term(call, link, status, body, current is not None, now)
        elif status == _OK:
            self._on_ok(call, link, body, current is not None, now)
        else:
            self._on_refusal(call, link, status, body, current is not None, now)

    def _on_reply_in_term(self, call: Call, link: Link, status: int, body: bytes, current: bool, now: float) -> None:
        """A copy that was sent as READ_IN_TERM was answered. Not `current`: a READ that follows it is under way."""
        if status == _IN_TERM:
            if current and not self._checks.on_conditional(call, link, body, now):
                self._outbox.put_back(call)
        elif status == _OK:
            self._checks.pause(now)  # the leader prefers to ask the others by itself
            self._on_ok(call, link, body, current, now)
        elif status == ReplyStatus.INVALID:  # if that is not because it is of a version without, READ is refused, too
            self._checks.pause(now)
            if current:
                self._outbox.put_back(call)
        else:
            self._on_refusal(call, link, status, body, current, now)

    def _settle_checks(self, now: float) -> None:
        """Hand on conditional answers that are known to be valid. For the others the leader is asked again."""
        valid, refuted = self._checks.take_settled(now)
        for call, link, result in valid:
            self._on_ok(call, link, result, True, now)
        for call in reversed(refuted):
            self._outbox.put_back(call)

    def _on_ok(self, call: Call, link: Link, body: bytes, current: bool, now: float) -> None:
        kind = call.request.kind
        try:
            if kind in KINDS_WITH_RESULT:
                result = decode_result(body)
                if kind != READ_HERE and self._route.settled(link):
                    self._on_leader_found(link, now)
                if result[0] != _OK_CODE and result[0] != call.request.accepted_code:
                    self._on_result(call, link.endpoint, result, current, now)
                    return
                value = call.request.convert(result)
            else:
                value = call.request.convert((0, body))
        except (CodecError, WireError, LookupError, TypeError, ValueError, RecursionError) as error:
            self._calls.give_up(call, f"{link.endpoint} gave an answer that is not understood ({error})")
            return
        if call.request.tells_revision:
            self._cluster.told_by = self._cluster.cluster_id
        self._calls.end(call)
        call.on_done(value, None)

    def _on_result(self, call: Call, endpoint: str, result: tuple[Any, ...], current: bool, now: float) -> None:
        """A node applied, or did not apply, this copy with a result other than OK."""
        code = result[0]
        if code == ResultCode.BAD_COMMAND:
            text = str(result[1]) if len(result) > 1 else "not a command that the nodes know"
            self._calls.refuse(call, text, endpoint)
        elif code == ResultCode.SESSION_UNKNOWN:
            call.doubts -= 1
            if current:
                self._on_session_unknown(call)
        elif code == ResultCode.TOO_MANY_UNANSWERED:
            call.doubts -= 1
            if current:
                self._outbox.add(call)
                self._route.hold(now)
        elif (error := refusal(call.request, code, result[-1])) is not None:
            self._calls.end(call)
            call.on_done(None, error)
        else:  # ALREADY_ANSWERED: never so for a number that is still in use; or a code of a later version
            self._calls.give_up(call, f"answered with code {code}")

    def _on_session_unknown(self, call: Call) -> None:
        # This copy had no effect, and no later one can have any. An earlier one may have had its effect while the
        # session lived; only if there is none may the command become a new one in a new session.
        if call.session is self._outbox.session:
            self._outbox.session = None
        if call.doubts or call.request is CLOSE_SESSION:
            self._calls.give_up(call, "the session ended meanwhile")
            return
        call.session = None
        self._outbox.add(call)

    def _on_refusal(self, call: Call, link: Link, status: int, body: bytes, current: bool, now: float) -> None:
        """A copy was answered by anything but OK. Not `current`: another copy of the call is under way already."""
        text = body.decode(errors="replace")
        if status in (ReplyStatus.NOT_LEADER, ReplyStatus.BUSY, ReplyStatus.OTHER_CLUSTER):
            call.doubts -= 1
        elif status in (ReplyStatus.INVALID, ReplyStatus.REFUSED, ReplyStatus.FORBIDDEN):
            self._route.refused(because_of_key=status == ReplyStatus.FORBIDDEN)
            return self._calls.refuse(call, text or "refused by the node", link.endpoint, status)
        elif status != ReplyStatus.UNKNOWN or not call.request.repeatable:
            return self._calls.give_up(call, f"{link.endpoint} cannot tell what became of it (status {status})")
        if not current:
            if status == ReplyStatus.NOT_LEADER:
                self._route.late_hint(text)
            return
        self._trouble = trouble(link.endpoint, status, text)
        if status == ReplyStatus.NOT_LEADER and self._route.is_lost(text, now):
            self._trouble += ", which this client cannot reach"
        if status == ReplyStatus.OTHER_CLUSTER:
            self._cluster.doubt()
        if call.pinned:
            return self._calls.give_up(call, self._trouble)
        self._outbox.add(call)
        if status == ReplyStatus.NOT_LEADER:
            self._route.not_leader(link, text, now)
        elif status == ReplyStatus.OTHER_CLUSTER:
            self._route.lost(link, now)
        else:
            self._route.busy(link, now)

    def _on_new_life(self, link: Link, life: int) -> None:
        """The frontend there began anew: what an earlier life was asked is not answered any more."""
        link.life = life
        orphans = [call for call in link.calls() if call.sent_life is not None and call.sent_life != life]
        self._repeat(link, orphans, "was restarted")

    # ---- time ----------------------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Do what is due: calls past their deadline, pings, silent links, copies unanswered for long."""
        if now >= self.leases.due_at:
            self.leases.tick(now)
        if now >= self._calls.next_expiry:
            self._expire(now)
        target = self._route.target
        unreachable = target.refused_at is not None and not target.pending and target.may_send(now)
        if unreachable and (self._outbox.ready or self._outbox.writes):
            self._lose(target, now)
        if now >= self._checks.due_at:
            self._settle_checks(now)
        if self._cluster.round is not None:
            self._settle_cluster(now)
        if self._carry_over.waiting:
            self._carry_over.settle(now)
        for link in list(self._route.links.values()):
            if link.pending or link.watches:
                self._look_after(link, now)

    def next_wakeup(self, now: float) -> float | None:
        """When `tick` and `frames_to_send`, called last with this `now`, have something to do again if nothing happens
        before; None: never."""
        wakeup = min(self._calls.next_expiry, self._checks.due_at, self.leases.due_at, self._carry_over.due_at)
        is_waiting = self._outbox.is_waiting()
        if not self._calls.closed:
            wakeup = min(wakeup, self._discovery.due_at, self._cluster.due_at(is_waiting))
        wakeup = min(wakeup, self._route.next_wakeup(is_waiting and self._cluster.is_agreed, now))
        return None if wakeup == inf else wakeup

    def _look_after(self, link: Link, now: float) -> None:
        is_silent = link.ignores_ping(now)
        if is_silent or (link.is_silent and not self._route.is_searching):
            self._lose(link, now, is_silent)
        elif overdue := link.overdue(now):
            self._repeat(link, overdue, "does not answer")
            self._route.not_leader(link, "", now)

    def _lose(self, link: Link, now: float, is_silent: bool = False) -> None:
        """Pass over a link that is down or silent. Its calls go elsewhere. Those of a silent link, where a large
        message may be on its way, do so only when another node has proved to lead; the call that looks for one goes at
        once."""
        why = link.trouble or ("does not answer" if link.connected else "cannot be reached")
        self._trouble = f"{link.endpoint} {why}"
        link.begin_waiting(now)
        calls = [call for call in link.calls() if not call.pinned and call.request.repeatable]
        may_wait = is_silent and (self._route.is_searching or link is self._route.target)
        movable = [call for call in calls if call is self._probe or not may_wait]
        link.is_silent = len(movable) < len(calls)
        self._repeat(link, movable, why)
        self._route.lost(link, now)

    def _repeat(self, link: Link, calls: Sequence[Call], why: str) -> None:
        """Send these calls, whose latest copy is on `link` and seems lost, once more; first those sent first."""
        for call in reversed(calls):
            if call.request.repeatable:
                link.set_aside(call)
                self._outbox.put_back(call)
            else:
                self._calls.give_up(call, f"{link.endpoint} {why}")

    def _expire(self, now: float) -> None:
        late = self._calls.take_late(now)
        for call in late:
            self._calls.give_up(call, why_late(call, self._route, self._cluster.why_not() or self._trouble))
        if late:
            self._drop_done()

    def _drop_done(self) -> None:
        self._outbox.drop_done()
        for link in self._route.links.values():
            link.pinned = deque(call for call in link.pinned if not call.done)

    # ---- the cluster ---------------------------------------------------------------------------------------------

    def _settle_cluster(self, now: float) -> None:
        cluster, before = self._cluster, self._cluster.cluster_id
        if not cluster.settle(now):
            return
        if cluster.cluster_id != before:
            self._switch_cluster(before, now)
        elif cluster.is_hopeless(now):
            for call in self._outbox.take_all():
                self._calls.give_up(call, cluster.trouble)

    def _switch_cluster(self, old_id: int, now: float) -> None:
        """Start with the first cluster (`old_id` is 0) or another one, where sessions and revisions so far are void."""
        new_id = self._cluster.cluster_id
        pending = [call for call in self._calls.live if not call.pinned]
        self._outbox.begin_anew(new_id)
        self._checks = TermChecks(self._route)
        self._discovery.due_at = inf
        self.leases.close(are_lost=True)
        if old_id:
            self._log.on_replaced(old_id, new_id)
        for call in pending:
            origin = call.request.origin
            if origin is not None and not call.done and (error := self._cluster.forgotten(origin)) is not None:
                self._calls.end(call)
                call.on_done(None, error)
            elif old_id:
                call.request = with_void_fences(call.request)
        self._carry_over.begin(pending, new_id, now)

    def _on_leader_found(self, link: Link, now: float) -> None:
        self._discovery.due_at = now
        self._log.on_leader_found(link.endpoint, now)

    def _look_for_leader(self, now: float) -> None:
        # A node that takes a watch may say nothing for long, so that it shows by another answer that it leads.
        if self._probe is None or self._probe.done:
            self._probe = self.submit(get_value(b""), now + OPEN_SECONDS, lambda value, error: None)

    # ---- sessions ------------------------------------------------------------------------------------------------

    def _open_session(self, now: float) -> None:
        # Asked twice, it opens two: the one without commands expires. So it needs no session to be retried in.
        self._opening = True
        call = Call(OPEN_SESSION, now + OPEN_SECONDS, self._on_session, False)
        self._calls.add(call)
        self._outbox.put_back(call)

    def _on_session(self, value: Any, error: Exception | None) -> None:
        self._opening = False
        if error is None:
            self._outbox.session = Session(value)
        elif isinstance(error, InvalidRequest):
            for call in self._outbox.take_writes():
                self._calls.end(call)
                reason = str(error).removeprefix(f"{OPEN_SESSION.name}: ")
                call.on_done(None, type(error)(f"{call.request.name}: {reason}"))
