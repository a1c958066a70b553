"""Receives client requests, admits and schedules them, forwards them still encoded, and sends the responses.

The frontend's only state is the set of pending requests, which a crash loses. Each incarnation puts a new `epoch` in
its frames, so clients notice the restart and retry.

The `KINDS` table at the end routes each kind of request.
"""

from __future__ import annotations

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from zraft.actors.frontend.abandoned import OVERDUE_MS, SWEEP_INTERVAL_MS, find_abandoned, find_expired
from zraft.actors.frontend.deferred import MIN_DEFERRED_BYTES, RETRY_MS, DeferredReads
from zraft.actors.frontend.group_commit import GroupCommit
from zraft.actors.frontend.pending import PendingRequests
from zraft.actors.frontend.responses import ResponseBuffer
from zraft.actors.frontend.scheduler import WriteScheduler
from zraft.auth.access import FORGED_HEADER, Access
from zraft.bus.actor import Actor, Context, earliest
from zraft.bus.status_gatherer import StatusGatherer
from zraft.errors import InvalidRequest
from zraft.messages import (
    AccessListUpdate,
    CancelReads,
    ChangeMembers,
    Endpoints,
    FaultRequest,
    Propose,
    Read,
    ReadAt,
    ReadInTerm,
    ReadSnapshot,
    Responses,
    SnapshotRead,
    Stalled,
    StatusResponse,
    TakeSnapshot,
    TermRequest,
    TransferLeadership,
    Watch,
)
from zraft.protocol.kinds import RequestKind
from zraft.protocol.levels import LEVEL_1, LEVEL_2
from zraft.protocol.permissions import MARKER
from zraft.protocol.status import FrontendStatus, NodeStatus, ProcessStatus, drop_counters
from zraft.protocol.wire.clients import ResponseStatus, cluster_text, pack_chunk, unpack_requests
from zraft.protocol.wire.tokens import lane_bits
from zraft.protocol.wire.values import WireError

if TYPE_CHECKING:  # the simulator runs the actors without importing ZeroMQ
    from zraft.ports.router import RouterPort

MAX_COMMAND_BYTES = 3_200_000  # a cas with the longest key and the two largest values, and their envelope

BACKUP_CHUNK_BYTES = 256 * 1024
MAX_INTEGER = (1 << 63) - 1  # in the JSON of a request
TOO_MANY_CLIENTS = b"too many clients for its limit of open files"
OVERLOADED = b"too many requests or bytes in flight"

(WRITE, READ, STATUS, TRANSFER, CHAOS, PING, COMPACT, SNAPSHOT, MEMBERS, ENDPOINTS, READ_IN_TERM, TERM, WATCH,
 CLUSTER, COMMAND, READ_HERE, BACKUP_SAVED) = map(int, RequestKind)  # fmt: skip
WRITES, READS = (WRITE, COMMAND), (READ, READ_IN_TERM, READ_HERE, TERM)
_OK = int(ResponseStatus.OK)

log = logging.getLogger(__name__)


class Frontend(Actor):
    """Serves the client port.

    Args:
        node: This node's ID.
        actors: The names of all actors, which are queried for status requests.
        parse_fault: Parses a client's JSON into a fault request for the supervisor, or raises InvalidRequest. None
            disables fault injection.
        facts: The status fields that no actor reports.
        auth: Whether requests are authorized by client role. If False, every request is allowed.
        buffer_bytes: The memory that the node can spare for unsent responses.
    """

    name = "frontend"

    def __init__(
        self,
        context: Context,
        node: str,
        actors: Sequence[str],
        parse_fault: Callable[[bytes], FaultRequest] | None,
        process_status: ProcessStatus,
        auth: bool = False,
        buffer_bytes: int = 0,
    ) -> None:
        super().__init__(context)
        self.access = Access(log) if auth else None
        self.node = node
        self.parse_fault = parse_fault
        self.process_status = process_status
        others = [name for name in (*actors, "supervisor") if name != self.name]
        self.statuses = StatusGatherer(context, others, self.status)
        self.port: RouterPort = context.ports["clients"]
        self.epoch = context.rng.getrandbits(62)
        self.pending = PendingRequests(context.incarnation)
        self.writes = WriteScheduler(self.access.audit_compaction if self.access else None)
        self.write_group, self.read_group = GroupCommit(), GroupCommit()
        self.sweep_at_ms = 0
        self.now_ms = 0  # the arrival time of the latest frames
        self.endpoints = b"[]"  # the response to ENDPOINTS requests
        self.cluster = b""  # the cluster ID as clients send it; empty until it is final
        # The (token, body) pairs of the current group, by request kind. Each kind is forwarded as one message.
        self.gathered: defaultdict[int, list[tuple[int, bytes]]] = defaultdict(list)
        self.responses = ResponseBuffer(self.port, self.epoch, context.kill_point, buffer_bytes)
        self.deferred = DeferredReads(self.port, self.responses, self.run_again)
        self.counts: FrontendStatus = {
            "client_frames_in": 0,
            "client_dropped_in": 0,
            "client_requests": 0,
            "client_refused": 0,
        }
        self.backup_ms: int | None = None  # when a client last reported a stored backup
        self.handlers |= {
            Responses: self.on_responses,
            Endpoints: self.on_endpoints,
            StatusResponse: self.statuses.on_status_response,
            Stalled: self.on_stalled,
            SnapshotRead: self.on_snapshot_read,
            AccessListUpdate: self.on_access_list,
        }

    # --- from clients

    def receive_frames(self, port: str, frames: list[tuple[bytes, bytes]]) -> None:
        """Decode, authorize and dispatch incoming frames, which may come from any sender."""
        self.now_ms = self.context.now_ms()
        if self.now_ms >= self.sweep_at_ms:  # needs no timer, because any client that waits sends pings
            self.drop_abandoned()
        for connection, frame in frames:
            try:
                requests = unpack_requests(frame)
            except WireError as error:
                self.counts["client_dropped_in"] += 1
                log.debug("a frame from a client was dropped: %s", error)
                continue
            self.counts["client_frames_in"] += 1
            self.counts["client_requests"] += len(requests)
            if self.access is not None:
                requests, refusals = self.access.sort(connection, requests, self.now_ms)
                for refusal in refusals:
                    self.reject(connection, *refusal)
            if requests and requests[0][1] == CLUSTER:
                requests = self.for_this_cluster(connection, requests)
            for request_id, kind, body in requests:
                self.on_request(connection, request_id, kind, body)

    def drop_abandoned(self) -> None:
        """Cancel work that has not begun and that nobody waits for."""
        self.sweep_at_ms = self.now_ms + SWEEP_INTERVAL_MS
        for token in find_expired(self.deferred, self.pending, self.port.is_connected, self.now_ms):
            self.answer(token, ResponseStatus.BUSY, b"")
        reads, others = find_abandoned(self.pending, self.port.is_connected, self.now_ms)
        if reads and self.context.has_credit("applier"):
            self.context.send("applier", CancelReads(tuple(reads)))
        for token in others:
            if token in self.writes.queued:
                self.answer(token, ResponseStatus.BUSY, b"")
        self.writes.remove_sent_before(self.now_ms - OVERDUE_MS)

    def for_this_cluster(
        self, connection: bytes, requests: tuple[tuple[int, int, bytes], ...]
    ) -> tuple[tuple[int, int, bytes], ...]:
        """Check the cluster ID that starts a frame. Return the remaining requests, or reject them on a mismatch.

        Sessions and revisions are only meaningful in the cluster that issued them.
        """
        if requests[0][2] == self.cluster:
            return requests[1:]
        status = ResponseStatus.OTHER_CLUSTER if self.cluster else ResponseStatus.NOT_LEADER
        for request_id, _, _ in requests[1:]:
            self.reject(connection, request_id, status, self.cluster)
        return ()

    def on_request(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Dispatch a request, or reject it if it is invalid or the node is overloaded."""
        route = KINDS.get(kind)
        if route is None:  # clients match on this text to detect older nodes
            self.reject_invalid(connection, request_id, f"no request of kind {kind} in this version")
        elif not route.answered_by:
            route.handler(self, connection, request_id, kind, body)
        elif connection in self.port.surplus_connections:
            self.reject(connection, request_id, ResponseStatus.BUSY, TOO_MANY_CLIENTS, "surplus_connection")
        elif len(body) > MAX_COMMAND_BYTES:
            self.reject_invalid(connection, request_id, f"too large: {len(body)} bytes (at most {MAX_COMMAND_BYTES})")
        elif route.answered_by[0] in self.statuses.stalled:
            self.reject(connection, request_id, ResponseStatus.BUSY, f"its {route.answered_by[0]} is stalled".encode())
        elif self.access is None and body[:2] == MARKER:  # otherwise `access` has checked it
            self.reject_invalid(connection, request_id, FORGED_HEADER)
        elif self.has_room(connection, kind, body):
            route.handler(self, connection, request_id, kind, body)
        else:
            self.reject(connection, request_id, ResponseStatus.BUSY, OVERLOADED, "overload")

    def has_room(self, connection: bytes, kind: int, body: bytes) -> bool:
        if self.pending.loads[kind].has_room(connection, BACKUP_CHUNK_BYTES if kind == SNAPSHOT else len(body)):
            return True
        return kind == COMMAND and self.writes.is_light_renewal(connection, body)

    def token(self, connection: bytes, request_id: int, kind: int, size: int = 0) -> int:
        """Register a pending request and return the token that identifies its response."""
        return self.pending.add(connection, request_id, kind, size, self.now_ms)

    def answer(self, token: int, status: int, body: bytes) -> None:
        """Respond to a request if it is still pending."""
        pending = self.pending.take(token)
        if pending is not None:
            self.writes.remove(token)
            self.deferred.discard(token)
            self.responses.add(pending[0], pending[1], status, body)

    def gather(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Queue a request to be forwarded with others of its kind after this batch, or when it is its turn."""
        query = b"" if kind in WRITES else body
        token = self.pending.add(connection, request_id, kind, len(body), self.now_ms, lane_bits(connection), query)
        if kind not in WRITES or self.writes.add(connection, token, kind, body, self.now_ms):
            self.gathered[kind].append((token, body))

    def run_again(self, token: int) -> None:
        _, _, kind, _, _, query = self.pending.by_token[token]
        self.gathered[kind].append((token, query))

    def on_ping(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        self.responses.add(connection, request_id, ResponseStatus.OK, b"")

    def on_endpoints_request(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        self.responses.add(connection, request_id, ResponseStatus.OK, self.endpoints)

    def on_change_members(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        self.context.send("consensus", ChangeMembers(self.token(connection, request_id, kind, len(body)), body))

    def reject_invalid(self, connection: bytes, request_id: int, text: str) -> None:
        """Reject a request that is invalid on every node."""
        self.counts["client_refused"] += 1
        self.reject(connection, request_id, ResponseStatus.INVALID, text.encode())

    def reject(self, connection: bytes, request_id: int, status: int, body: bytes = b"", reason: str = "") -> None:
        """Reject a request without forwarding it, and count it under `reason`, which defaults to the status name."""
        self.pending.refused[reason or ResponseStatus(status).name.lower()] += 1
        self.responses.add(connection, request_id, status, body)

    def on_transfer(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        try:
            target = body.decode()
        except UnicodeDecodeError:
            self.reject_invalid(connection, request_id, "the node ID must be valid UTF-8")
            return
        token = self.token(connection, request_id, kind)
        self.context.send("consensus", TransferLeadership(token, target))

    def on_chaos(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Forward a fault injection request to the supervisor, if the config allows it."""
        if self.parse_fault is None:
            log.warning("chaos refused: %s", body[:200])
            text = f"{self.node} accepts no injected faults: its config does not say 'chaos: true'"
            self.reject(connection, request_id, ResponseStatus.REFUSED, text.encode())
            return
        try:
            fault = self.parse_fault(body)
        except InvalidRequest as error:
            self.reject_invalid(connection, request_id, str(error))
            return
        self.context.send("supervisor", fault._replace(token=self.token(connection, request_id, kind)))

    # --- snapshots

    def on_snapshot_request(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Forward a request to take a snapshot (COMPACT) or to read a snapshot chunk (SNAPSHOT)."""
        names = ("revision",) if kind == COMPACT else ("index", "offset")
        try:
            fields = json.loads(body)
            values = [fields[name] for name in names]
        except (ValueError, KeyError, TypeError, RecursionError):
            values = []
        if not values or not all(type(value) is int and 0 <= value <= MAX_INTEGER for value in values):
            self.reject_invalid(
                connection, request_id, f"expected a JSON object with non-negative integer {' and '.join(names)}"
            )
            return
        # Charge the size of the response, so that a client cannot queue up many large responses.
        token = self.token(connection, request_id, kind, BACKUP_CHUNK_BYTES if kind == SNAPSHOT else 0)
        if kind == COMPACT:
            self.context.send("applier", TakeSnapshot(token, values[0]))
        else:
            self.context.send("snapshot_writer", ReadSnapshot(str(token), values[0], values[1], BACKUP_CHUNK_BYTES))

    def on_snapshot_read(self, sender: str, message: SnapshotRead) -> None:
        reader, index, offset, data, size, _ = message
        if size:
            self.answer(int(reader), ResponseStatus.OK, pack_chunk(index, offset, size, data))
        else:
            self.answer(
                int(reader),
                ResponseStatus.REFUSED,
                f"{self.node} has no such snapshot; a newer one may have replaced it".encode(),
            )

    def on_backup_saved(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Note the time for monitoring. It need not be durable, because the alert uses the metric's history."""
        self.backup_ms = self.context.now_ms()
        self.responses.add(connection, request_id, ResponseStatus.OK, b"")

    # --- status

    def on_status(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        token = self.token(connection, request_id, kind)
        role = self.access.role_of(connection) if self.access else "admin"
        self.statuses.ask(lambda fields, missing: self.answer_status(token, {**fields, "client_role": role}))

    def on_wakeup(self, now_ms: int) -> None:
        self.statuses.on_wakeup(now_ms)

    def answer_status(self, token: int, fields: NodeStatus) -> None:
        dropped = drop_counters(fields)
        answer = {"node": self.node, **self.process_status, **fields, "dropped": sum(dropped.values())}
        self.on_responses(self.name, Responses(((token, ResponseStatus.OK, json.dumps(answer).encode()),)))

    # --- authorization

    def on_access_list(self, sender: str, message: AccessListUpdate) -> None:
        """Update the access list, and reject pending requests whose client is no longer authorized."""
        assert self.access is not None
        self.access.set_clients(message.clients)
        for token, (connection, _, kind, *_) in list(self.pending.by_token.items()):
            refusal = self.access.withdraw(connection, kind)
            if refusal is not None:
                self.answer(token, *refusal)

    # --- to clients

    def on_endpoints(self, sender: str, message: Endpoints) -> None:
        self.endpoints = json.dumps(message.clients).encode()
        self.cluster = cluster_text(message.cluster_id).encode() if message.cluster_id else b""

    def on_responses(self, sender: str, message: Responses) -> None:
        """Forward responses to clients and record their latencies."""
        answered: dict[tuple[int, int, int], int] = {}
        now_ms = self.context.now_ms()
        access = self.access if self.access is not None and self.access.restricted else None
        resumed = self.deferred.resumed
        for token, status, body in message.responses:
            if (len(body) > MIN_DEFERRED_BYTES or token in resumed) and self.defer(token, len(body)):
                continue
            pending = self.pending.take(token)
            if pending is not None:
                connection, request_id, kind, _, arrived_ms, _ = pending
                if kind in WRITES:
                    self.writes.remove(token, now_ms if status == _OK else None)
                if access is not None:
                    status, body = access.review(connection, kind, status, body, now_ms)
                self.responses.add(connection, request_id, status, body)
                group = kind, status, arrived_ms
                answered[group] = answered.get(group, 0) + 1
        self.pending.count_times(answered, now_ms)

    def defer(self, token: int, size: int) -> bool:
        """Return whether the response to a read or watch must be discarded for lack of room."""
        if token not in self.pending.by_token:
            return False
        connection, *_, query = self.pending.by_token[token]
        return bool(query) and self.deferred.defer(connection, token, size)

    def end_batch(self) -> None:
        """Send one message for each kind of request, and one frame to each client, or more if they are large."""
        self.wakeup_ms = self.statuses.next_wakeup() if self.statuses.queries else None
        if self.writes.queued:
            for token, kind, body in self.writes.take_due(self.context.now_ms()):
                self.gathered[kind].append((token, body))
        if self.deferred.waiting:
            self.responses.flush()
            self.deferred.resume()
            self.wakeup_ms = earliest(self.wakeup_ms, self.context.now_ms() + RETRY_MS)
        if self.gathered:
            self.forward()
        if self.responses.queued:
            self.responses.flush()

    def forward(self) -> None:
        """Send the gathered requests, unless they should wait for a larger group."""
        now_ms, writes = self.context.now_ms(), self.writes.released
        reads = self.pending.load.count - len(self.writes.queued) - writes
        held: list[int] = []
        for group, kinds, pending in ((self.write_group, WRITES, writes), (self.read_group, READS, reads)):
            waiting = sum(len(self.gathered.get(kind, ())) for kind in kinds)
            if waiting and group.should_wait(waiting, pending - waiting, now_ms):
                self.wakeup_ms = earliest(self.wakeup_ms, group.due_ms)
                held += kinds
        for kind in [kind for kind in self.gathered if kind not in held]:
            receiver, make_message = GATHERED[kind]
            self.context.send(receiver, make_message(tuple(self.gathered.pop(kind))))

    def on_neighbour_restarted(self, name: str) -> None:
        """Respond with UNKNOWN to requests that the restarted actor may have lost. Sessions make the retries safe."""
        self.statuses.on_neighbour_restarted(name)
        self.abandon_requests(name)

    def on_stalled(self, sender: str, message: Stalled) -> None:
        """Fail the requests that depend on a stalled actor, so that their clients look for the next leader."""
        for name in message.actors:
            if name not in self.statuses.stalled:  # only once, or their retries would fill its mailbox
                self.abandon_requests(name)
        self.statuses.on_stalled(sender, message)

    def abandon_requests(self, name: str) -> None:
        """Respond with UNKNOWN to all requests that depend on the named actor."""
        for token, (_, _, kind, *_) in list(self.pending.by_token.items()):
            if name in KINDS[kind].answered_by:
                self.answer(token, ResponseStatus.UNKNOWN, b"")

    def status(self) -> FrontendStatus:
        counts = self.counts.copy()
        counts["client_dropped_in"] += self.port.surplus_parts
        return {
            **counts,
            "client_pending": self.pending.load.count + self.pending.control_load.count,
            "client_watches": self.pending.watch_load.count,
            "client_surplus": len(self.port.surplus_connections),
            "requests": self.pending.report_times(),
            "refusals": {**self.pending.report_refusals(), "no_key": self.port.auth_failures},
            "backup_age_seconds": None if self.backup_ms is None else (self.context.now_ms() - self.backup_ms) // 1000,
        }


def _term_request(requests: tuple[tuple[int, bytes], ...]) -> TermRequest:
    return TermRequest(tuple(token for token, _ in requests))


GATHERED: dict[int, tuple[str, Callable[[tuple[tuple[int, bytes], ...]], Any]]] = {
    WRITE: ("consensus", partial(Propose, level=LEVEL_1)),
    COMMAND: ("consensus", partial(Propose, level=LEVEL_2)),
    READ: ("consensus", Read),
    READ_IN_TERM: ("consensus", ReadInTerm),
    TERM: ("consensus", _term_request),
    WATCH: ("consensus", Watch),
    READ_HERE: ("applier", partial(ReadAt, 0)),
}
"""The request kinds that are forwarded in batches: kind -> (receiver, message factory for (token, body) pairs)."""


class RequestRoute(NamedTuple):
    """How the frontend handles one kind of request.

    Attributes:
        handler: Called with (frontend, connection, request ID, kind, body).
        answered_by: The actors that may hold the request, and lose it if they restart. The supervisor never restarts.
            Empty if the frontend responds immediately.
    """

    handler: Callable[[Frontend, bytes, int, int, bytes], None]
    answered_by: tuple[str, ...] = ()


KINDS: dict[int, RequestRoute] = {
    PING: RequestRoute(Frontend.on_ping),
    ENDPOINTS: RequestRoute(Frontend.on_endpoints_request),
    BACKUP_SAVED: RequestRoute(Frontend.on_backup_saved),
    WRITE: RequestRoute(Frontend.gather, ("consensus", "applier")),
    COMMAND: RequestRoute(Frontend.gather, ("consensus", "applier")),
    READ: RequestRoute(Frontend.gather, ("consensus", "applier")),
    READ_IN_TERM: RequestRoute(Frontend.gather, ("consensus", "applier")),
    READ_HERE: RequestRoute(Frontend.gather, ("applier",)),
    WATCH: RequestRoute(Frontend.gather, ("consensus", "applier")),
    TERM: RequestRoute(Frontend.gather, ("consensus",)),
    TRANSFER: RequestRoute(Frontend.on_transfer, ("consensus",)),
    MEMBERS: RequestRoute(Frontend.on_change_members, ("consensus",)),
    COMPACT: RequestRoute(Frontend.on_snapshot_request, ("applier",)),
    SNAPSHOT: RequestRoute(Frontend.on_snapshot_request, ("snapshot_writer",)),
    STATUS: RequestRoute(Frontend.on_status, ("supervisor",)),  # `StatusGatherer` handles restarts of the other actors
    CHAOS: RequestRoute(Frontend.on_chaos, ("supervisor",)),
}
"""The route of every request kind except CLUSTER, which only prefixes a frame and gets no response."""
