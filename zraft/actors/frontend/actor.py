"""Takes requests from clients, passes commands and queries on unopened, and sends each client its replies.

It knows which requests wait for an answer, and nothing else. If it dies, they are lost. Its next incarnation has
another number in its frames (`epoch`), by which clients notice that, and ask again.

`KINDS`, at the end, says for each kind of request who answers it.
"""

from __future__ import annotations

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from zraft.actors.frontend.pending import PendingRequests
from zraft.auth.access import Access
from zraft.bus.actor import Actor, Context
from zraft.bus.status_gatherer import StatusGatherer
from zraft.errors import InvalidRequest
from zraft.levels import LEVEL_1, LEVEL_2
from zraft.messages import (
    ChangeMembers,
    Endpoints,
    FaultRequest,
    KnownKeys,
    Propose,
    Read,
    ReadAt,
    ReadInTerm,
    ReadSnapshot,
    Replies,
    SnapshotRead,
    Stalled,
    StatusReply,
    TakeSnapshot,
    TermRequest,
    TransferLeadership,
    Watch,
)
from zraft.status import FrontendStatus, NodeStatus, ProcessStatus, drop_counters
from zraft.wire import (
    MAX_REQUESTS_PER_FRAME,
    ReplyStatus,
    RequestKind,
    WireError,
    cluster_text,
    pack_piece,
    pack_replies,
    unpack_requests,
)

if TYPE_CHECKING:  # what runs these actors without sockets does not load ZeroMQ
    from zraft.bus.ports import RouterPort

MAX_COMMAND_BYTES = 2_200_000  # a cas with the longest key and the two largest values, and their envelope

REPLY_FRAME_BYTES = 1024 * 1024

BACKUP_CHUNK_BYTES = 256 * 1024
MAX_INTEGER = (1 << 63) - 1  # in the JSON of a request
TOO_MANY_CLIENTS = b"it has as many clients as its limit of open files allows"

(WRITE, READ, STATUS, TRANSFER, CHAOS, PING, COMPACT, SNAPSHOT, MEMBERS, ENDPOINTS, READ_IN_TERM, TERM, WATCH,
 CLUSTER, COMMAND, READ_HERE) = map(int, RequestKind)  # fmt: skip

log = logging.getLogger(__name__)


class Frontend(Actor):
    """`node`: this node's id. `actors`: the names of all actors, for status. `parse_fault`: turns a client's JSON into
    a message for the supervisor, or raises InvalidRequest; None: no faults may be injected. `facts`: further fields of
    status. `has_keys`: whether clients have roles; without keys each may ask everything."""

    name = "frontend"

    def __init__(
        self,
        context: Context,
        node: str,
        actors: Sequence[str],
        parse_fault: Callable[[bytes], FaultRequest] | None,
        facts: ProcessStatus,
        has_keys: bool = False,
    ) -> None:
        super().__init__(context)
        self.access = Access(log) if has_keys else None
        self.node = node
        self.parse_fault = parse_fault
        self.facts = facts
        others = [name for name in (*actors, "supervisor") if name != self.name]
        self.statuses = StatusGatherer(context, others, self.status)
        self.port: RouterPort = context.ports["clients"]
        self.epoch = context.rng.getrandbits(62)
        self.pending = PendingRequests(context.incarnation)
        self.now_ms = 0  # when the latest frames came
        self.endpoints = b"[]"  # where clients reach the members, as ENDPOINTS is answered
        self.cluster = b""  # the id of this node's cluster, as clients name it; empty: not certain yet
        # By kind, (token, body) of the requests of this batch that go in one message for each kind.
        self.gathered: defaultdict[int, list[tuple[int, bytes]]] = defaultdict(list)
        self.replies: dict[bytes, list[tuple[int, int, bytes]]] = {}
        self.counts: FrontendStatus = {
            "client_frames_in": 0,
            "client_dropped_in": 0,
            "client_requests": 0,
            "client_refused": 0,
        }
        self.handlers |= {
            Replies: self.on_replies,
            Endpoints: self.on_endpoints,
            StatusReply: self.statuses.on_status_reply,
            Stalled: self.on_stalled,
            SnapshotRead: self.on_snapshot_read,
            KnownKeys: self.on_known_keys,
        }

    # --- from clients

    def receive_frames(self, port: str, frames: list[tuple[bytes, bytes]]) -> None:
        """Take frames from clients, or from anything else that has found the port."""
        self.now_ms = self.context.now_ms()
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
                    self.turn_away(connection, *refusal)
            if requests and requests[0][1] == CLUSTER:
                requests = self.for_this_cluster(connection, requests)
            for request_id, kind, body in requests:
                self.on_request(connection, request_id, kind, body)

    def for_this_cluster(
        self, connection: bytes, requests: tuple[tuple[int, int, bytes], ...]
    ) -> tuple[tuple[int, int, bytes], ...]:
        """Return the requests of a frame after the first, which names a cluster. If it is not this one, refuse them.

        Sessions and revisions of one cluster can mean something else in another."""
        if requests[0][2] == self.cluster:
            return requests[1:]
        status = ReplyStatus.OTHER_CLUSTER if self.cluster else ReplyStatus.NOT_LEADER
        for request_id, _, _ in requests[1:]:
            self.turn_away(connection, request_id, status, self.cluster)
        return ()

    def on_request(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Take a request, unless it is malformed or there are too many."""
        known = KINDS.get(kind)
        if known is None:
            self.refuse(connection, request_id, f"no request of kind {kind} in this version")
        elif not known.answered_by:
            known.take(self, connection, request_id, kind, body)
        elif connection in self.port.surplus_connections:
            self.turn_away(connection, request_id, ReplyStatus.BUSY, TOO_MANY_CLIENTS, "surplus_connection")
        elif len(body) > MAX_COMMAND_BYTES:
            self.refuse(connection, request_id, f"too large: {len(body)} bytes (at most {MAX_COMMAND_BYTES})")
        elif known.answered_by[0] in self.statuses.stalled:
            self.turn_away(connection, request_id, ReplyStatus.BUSY, f"its {known.answered_by[0]} is stalled".encode())
        else:
            load = self.pending.loads[kind]
            if load.count >= load.most or load.size_bytes > load.most_bytes:
                self.turn_away(connection, request_id, ReplyStatus.BUSY)
            else:
                known.take(self, connection, request_id, kind, body)

    def token(self, connection: bytes, request_id: int, kind: int, size: int = 0) -> int:
        """Note that a request waits, and return the token under which its answer comes back."""
        return self.pending.add(connection, request_id, kind, size, self.now_ms)

    def answer(self, token: int, status: int, body: bytes) -> None:
        """Answer a request, if it still waits."""
        pending = self.pending.take(token)
        if pending is not None:
            self.reply(pending[0], pending[1], status, body)

    def gather(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Pass a request on at the end of the batch, with the others of its kind."""
        token = self.pending.add(connection, request_id, kind, len(body), self.now_ms)
        self.gathered[kind].append((token, body))

    def on_ping(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Show that this node is there."""
        self.reply(connection, request_id, ReplyStatus.OK, b"")

    def on_endpoints_request(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Tell where clients reach the members."""
        self.reply(connection, request_id, ReplyStatus.OK, self.endpoints)

    def on_change_members(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Pass on a change of the members."""
        self.context.send("consensus", ChangeMembers(self.token(connection, request_id, kind, len(body)), body))

    def refuse(self, connection: bytes, request_id: int, text: str) -> None:
        """Refuse a request that no node would take."""
        self.counts["client_refused"] += 1
        self.turn_away(connection, request_id, ReplyStatus.INVALID, text.encode())

    def turn_away(self, connection: bytes, request_id: int, status: int, body: bytes = b"", reason: str = "") -> None:
        """Answer a request that this actor does not pass on, and count why. `reason`: more than `status` says."""
        self.pending.refused[reason or ReplyStatus(status).name.lower()] += 1
        self.reply(connection, request_id, status, body)

    def on_transfer(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Pass on the wish that another node leads."""
        try:
            target = body.decode()
        except UnicodeDecodeError:
            self.refuse(connection, request_id, "a node id is text in UTF-8")
            return
        token = self.token(connection, request_id, kind)
        self.context.send("consensus", TransferLeadership(token, target))

    def on_chaos(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Pass on a fault to inject, if the config allows that."""
        if self.parse_fault is None:
            log.warning("chaos refused: %s", body[:200])
            text = f"{self.node} accepts no injected faults: its config does not say 'chaos: true'"
            self.turn_away(connection, request_id, ReplyStatus.REFUSED, text.encode())
            return
        try:
            fault = self.parse_fault(body)
        except InvalidRequest as error:
            self.refuse(connection, request_id, str(error))
            return
        self.context.send("supervisor", fault._replace(token=self.token(connection, request_id, kind)))

    # --- snapshots

    def on_snapshot_request(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Have a snapshot taken, or a piece of one read."""
        names = ("revision",) if kind == COMPACT else ("index", "offset")
        try:
            fields = json.loads(body)
            values = [fields[name] for name in names]
        except (ValueError, KeyError, TypeError, RecursionError):
            values = []
        if not values or not all(type(value) is int and 0 <= value <= MAX_INTEGER for value in values):
            self.refuse(connection, request_id, f"expected a JSON object with numbers {' and '.join(names)}")
            return
        # The size of the answer counts, so that no client can have many large answers wait here.
        token = self.token(connection, request_id, kind, BACKUP_CHUNK_BYTES if kind == SNAPSHOT else 0)
        if kind == COMPACT:
            self.context.send("applier", TakeSnapshot(token, values[0]))
        else:
            self.context.send("snapshot_writer", ReadSnapshot(str(token), values[0], values[1], BACKUP_CHUNK_BYTES))

    def on_snapshot_read(self, sender: str, message: SnapshotRead) -> None:
        """Answer with a piece of a snapshot."""
        reader, index, offset, data, size, _ = message
        if size:
            self.answer(int(reader), ReplyStatus.OK, pack_piece(index, offset, size, data))
        else:
            self.answer(int(reader), ReplyStatus.REFUSED, f"{self.node} has no such snapshot (any more)".encode())

    # --- status

    def on_status(self, connection: bytes, request_id: int, kind: int, body: bytes) -> None:
        """Ask all actors for their part."""
        token = self.token(connection, request_id, kind)
        self.statuses.ask(lambda fields, missing: self.answer_status(token, fields))

    def on_wakeup(self, now_ms: int) -> None:
        """Answer without the actors that did not answer in time."""
        self.statuses.on_wakeup(now_ms)

    def answer_status(self, token: int, fields: NodeStatus) -> None:
        """Answer with what the actors have reported."""
        dropped = drop_counters(fields)
        answer = {"node": self.node, **self.facts, **fields, "dropped": sum(dropped.values())}
        self.on_replies(self.name, Replies(((token, ReplyStatus.OK, json.dumps(answer).encode()),)))

    # --- keys

    def on_known_keys(self, sender: str, message: KnownKeys) -> None:
        """Take over which client has which role. Requests that wait are refused if their client has lost the role."""
        assert self.access is not None
        self.access.set_clients(message.clients)
        for token, (connection, _, kind, _, _) in list(self.pending.by_token.items()):
            refusal = self.access.withdraw(connection, kind)
            if refusal is not None:
                self.answer(token, *refusal)

    # --- to clients

    def on_endpoints(self, sender: str, message: Endpoints) -> None:
        """Note the addresses of the members for clients, and the cluster's id."""
        self.endpoints = json.dumps(message.clients).encode()
        self.cluster = cluster_text(message.cluster_id).encode() if message.cluster_id else b""

    def on_replies(self, sender: str, message: Replies) -> None:
        """Pass answers on, and note how long they took."""
        answered: dict[tuple[int, int, int], int] = {}
        for token, status, body in message.replies:
            pending = self.pending.take(token)
            if pending is not None:
                connection, request_id, kind, _, came_ms = pending
                self.reply(connection, request_id, status, body)
                equal = kind, status, came_ms
                answered[equal] = answered.get(equal, 0) + 1
        self.pending.count_times(answered, self.context.now_ms())

    def reply(self, connection: bytes, request_id: int, status: int, body: bytes) -> None:
        """Keep a reply for the end of the batch."""
        replies = self.replies.get(connection)
        if replies is None:
            self.replies[connection] = [(request_id, status, body)]
        else:
            replies.append((request_id, status, body))

    def end_batch(self) -> None:
        """Send one message for each kind of request, and one frame to each client, or more if they are large."""
        self.wakeup_ms = self.statuses.next_wakeup() if self.statuses.queries else None
        if self.gathered:
            for kind, requests in self.gathered.items():
                receiver, make_message = GATHERED[kind]
                self.context.send(receiver, make_message(tuple(requests)))
            self.gathered.clear()
        if self.replies:
            all_replies, self.replies = self.replies, {}
            for connection, replies in all_replies.items():
                self.context.kill_point()
                self.send_replies(connection, replies)

    def send_replies(self, connection: bytes, replies: list[tuple[int, int, bytes]]) -> None:
        """Send replies in frames of about REPLY_FRAME_BYTES, each with MAX_REQUESTS_PER_FRAME replies at most."""
        size, start = 0, 0
        for position, reply in enumerate(replies, 1):
            size += len(reply[2])
            if size > REPLY_FRAME_BYTES or position - start == MAX_REQUESTS_PER_FRAME:
                self.port.send(connection, pack_replies(self.epoch, replies[start:position]))
                size, start = 0, position
        if start < len(replies):
            self.port.send(connection, pack_replies(self.epoch, replies[start:]))

    def on_neighbour_restarted(self, name: str) -> None:
        """Answer UNKNOWN to requests that this actor may have lost: clients ask again, which sessions make safe."""
        self.statuses.on_neighbour_restarted(name)
        self.abandon_requests(name)

    def on_stalled(self, sender: str, message: Stalled) -> None:
        """Release the clients that wait for a stalled actor, so that they look for the next leader."""
        for name in message.actors:
            if name not in self.statuses.stalled:  # only once, or their retries would fill its mailbox
                self.abandon_requests(name)
        self.statuses.on_stalled(sender, message)

    def abandon_requests(self, name: str) -> None:
        """Answer UNKNOWN to all requests that depend on this actor."""
        for token, (_, _, kind, _, _) in list(self.pending.by_token.items()):
            if name in KINDS[kind].answered_by:
                self.answer(token, ReplyStatus.UNKNOWN, b"")

    def status(self) -> FrontendStatus:
        """Return the numbers of frames and requests, and how many wait."""
        counts = self.counts.copy()
        counts["client_dropped_in"] += self.port.surplus_parts
        return {
            **counts,
            "client_pending": self.pending.load.count,
            "client_watches": self.pending.watch_load.count,
            "client_surplus": len(self.port.surplus_connections),
            "requests": self.pending.report_times(),
            "refusals": {**self.pending.report_refusals(), "no_key": self.port.without_key},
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
"""The kinds of which all requests of a batch go in one message: its receiver, and what makes it of (token, body)."""


class Kind(NamedTuple):
    """What becomes of a kind of request.

    `take`: the method that takes one: (frontend, connection, request id, kind, body). `answered_by`: the actors that
    may have it until it is answered; if one of them is restarted, the request may be lost. The supervisor never is.
    Without any the request is answered at once."""

    take: Callable[[Frontend, bytes, int, int, bytes], None]
    answered_by: tuple[str, ...] = ()


KINDS: dict[int, Kind] = {
    PING: Kind(Frontend.on_ping),
    ENDPOINTS: Kind(Frontend.on_endpoints_request),
    WRITE: Kind(Frontend.gather, ("consensus", "applier")),
    COMMAND: Kind(Frontend.gather, ("consensus", "applier")),
    READ: Kind(Frontend.gather, ("consensus", "applier")),
    READ_IN_TERM: Kind(Frontend.gather, ("consensus", "applier")),
    READ_HERE: Kind(Frontend.gather, ("applier",)),
    WATCH: Kind(Frontend.gather, ("consensus", "applier")),
    TERM: Kind(Frontend.gather, ("consensus",)),
    TRANSFER: Kind(Frontend.on_transfer, ("consensus",)),
    MEMBERS: Kind(Frontend.on_change_members, ("consensus",)),
    COMPACT: Kind(Frontend.on_snapshot_request, ("applier",)),
    SNAPSHOT: Kind(Frontend.on_snapshot_request, ("snapshot_writer",)),
    STATUS: Kind(Frontend.on_status, ("supervisor",)),  # which actors are missing `StatusGatherer` knows
    CHAOS: Kind(Frontend.on_chaos, ("supervisor",)),
}
"""All kinds but CLUSTER, which stands at the beginning of a frame and is not answered."""
