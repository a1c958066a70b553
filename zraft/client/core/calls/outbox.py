"""Queues unsent calls, and packs them into frames."""

from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import batched, groupby, islice
from operator import attrgetter
from typing import NamedTuple

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.session import ClientSession
from zraft.client.core.reads.term_check import MAX_CHECKED_READS, TermCheck
from zraft.client.core.request_types import CLOSE_SESSION, PLACEHOLDER, READ_ANYTHING
from zraft.client.core.routing.link import Link
from zraft.client.core.routing.route import Route
from zraft.flow import limits
from zraft.protocol.codec import CodecError, Op, ResultCode, batch_results, decode_result, pack_batch, pack_command
from zraft.protocol.kinds import STREAM_KINDS, RequestKind
from zraft.protocol.limits import MAX_BATCH_COMMANDS
from zraft.protocol.spreading import ANY_NODE
from zraft.protocol.wire.clients import (
    END_WATCH,
    LEADER_ONLY,
    MAX_REQUESTS_PER_FRAME,
    WATCHING,
    WHAT_IS_PENDING,
    WireRequest,
    cluster_text,
    pack_requests,
    unpack_ids,
)

# Half of the frame size that a node accepts, which leaves ample room for the envelopes.
MAX_FRAME_BODY_BYTES = 4 * 1024 * 1024

# Nodes accept more, but smaller frames let a node start on the first calls while the rest are being sent. Frames of
# 1,024 calls cost about 10% of the throughput, and batches of 64 or 128 writes about 15%.
MAX_CALLS_PER_FRAME = 256

# A batch of writes becomes one log entry. A single write may exceed this limit.
# The gain of batches: `benchmarks/fast_paths.py --paths write-batches`.
MAX_BATCH_BYTES = 128 * 1024

_FILLER = (PLACEHOLDER.op, *PLACEHOLDER.arguments)

# A batch is one request whose calls have consecutive ids. Its wire id holds the id of the first call and, in these low
# bits, the number of additional calls.
_MORE_BITS = 10
_MORE_MASK = (1 << _MORE_BITS) - 1

HEADING_ID = 0  # of the requests that begin a frame; no call has it
_FORWARD: WireRequest = (HEADING_ID, RequestKind.FORWARD, b"")


def split_request_id(wire_id: int) -> tuple[int, int]:
    """Split a wire id into the request id of the first call and the number of calls."""
    return wire_id >> _MORE_BITS, (wire_id & _MORE_MASK) + 1


def split_pending(body: bytes) -> set[int]:
    """Return the request id of each call that a response to WHAT_IS_PENDING lists."""
    return {each for first, count in map(split_request_id, unpack_ids(body)) for each in range(first, first + count)}


def split_results(body: bytes, count: int) -> Sequence[bytes]:
    """Split the result of a batch into one result per command.

    If the whole batch failed, every command gets that failure. If the result is malformed, every command gets an empty
    result, which fails to decode.
    """
    try:
        result = decode_result(body)
        return batch_results(result, count) if result[0] == ResultCode.OK else [body] * count
    except CodecError:
        return [b""] * count


class Outgoing(NamedTuple):
    """A frame to send to `endpoint`, and the calls that it carries. A ping carries none."""

    endpoint: str
    frame: bytes
    calls: Sequence[Call]
    is_leader_probe: bool = False
    is_question: bool = False


class RequestOutbox:
    """The queues of unsent calls.

    Reads and other calls without an order (`ready`) go to the leader first. The `retries` of writes follow in the order
    of their numbers, and then the `writes` without a number, in the order in which they started. Those get no number in
    a new session while one of an earlier session may still return to them. `watches` are sent in separate frames, and
    pinned calls are queued on their link. New lease `renewals` overtake all of them, in frames of their own so that
    they are not batched with expensive commands.

    Every frame for the leader begins with the id of the cluster that it is meant for. While `route` is forwarding,
    the request to forward the frame follows.
    """

    def __init__(self, route: Route, is_ordered: bool = True) -> None:
        self._route = route
        self.is_ordered = is_ordered
        self.session: ClientSession | None = None
        self._ended_sessions: list[ClientSession] = []
        self._last_id = 0
        self.write_count = 0
        """The number of writes so far, without renewals."""
        self.start_over(0)

    def start_over(self, cluster_id: int) -> None:
        """Switch to the given cluster, with empty queues and no session."""
        if self.session is not None:
            self.end_session(self.session)
        self.watches: deque[Call] = deque()
        self.ready: deque[Call] = deque()
        self.retries: deque[Call] = deque()
        self.writes: deque[Call] = deque()
        self.renewals: deque[Call] = deque()
        self._cluster_id = cluster_id
        self._heading: WireRequest = (HEADING_ID, RequestKind.CLUSTER, cluster_text(cluster_id).encode())

    def end_session(self, session: ClientSession) -> None:
        """Assign no more numbers in this session."""
        if session is self.session:
            self.session = None
            if self.is_ordered:
                self._ended_sessions.append(session)

    # ---- queues --------------------------------------------------------------------------------------------------

    def add(self, call: Call) -> None:
        """Add a call for the leader to the appropriate queue. Only writes that need a session wait for one."""
        request = call.request
        if call.session is not None:
            self._retry(call, call.session)
        elif request.op == Op.RENEW:
            self.renewals.append(call)
        elif request.op:
            self.write_count += 1
            if call.position:
                insort(self.writes, call, key=attrgetter("position"))
            else:
                call.position = self.write_count
                self.writes.append(call)
        elif request is READ_ANYTHING:
            self.ready.appendleft(call)
        else:
            (self.watches if request.kind.is_watch else self.ready).append(call)

    def put_back(self, call: Call) -> None:
        """Put a call at the front of its queue, for a retry."""
        if call.pinned and call.link is not None:
            call.link.pinned.appendleft(call)
        elif call.session is not None:
            self._retry(call, call.session)
        else:
            (self.watches if call.request.kind.is_watch else self.ready).appendleft(call)

    def _retry(self, call: Call, session: ClientSession) -> None:
        session.rewind(call.number)
        if call.request.op == Op.RENEW or call.request is CLOSE_SESSION:
            self.ready.appendleft(call)
        else:
            insort(self.retries, call, key=attrgetter("session.id", "number"))

    def has_calls(self) -> bool:
        """Return whether any call is queued for `pack`."""
        return bool(self.ready or self.retries or self.writes)

    def is_waiting(self) -> bool:
        """Return whether any call for the leader is queued."""
        return bool(self.ready or self.retries or self.writes or self.renewals or self.watches)

    def holds_large_writes(self, link: Link) -> bool:
        """Return whether they wait for the end of a search. They could cross a long link only to be redirected."""
        return self._route.is_searching and link.is_long

    def take_writes(self) -> list[Call]:
        """Remove and return the writes that have no sequence number yet."""
        writes = [call for call in (*self.renewals, *self.writes) if not call.done]
        self.renewals.clear()
        self.writes.clear()
        return writes

    def take_unsent(self, is_wanted: Callable[[Call], bool]) -> list[Call]:
        """Remove and return, in order, the wanted reads and writes that have never been sent."""
        taken = {call: None for call in (*self.ready, *self.writes) if not call.request_id and is_wanted(call)}
        taken = {call: None for call in taken if call.session is None and not call.request.opens_session}
        self.ready = deque(call for call in self.ready if call not in taken)
        self.writes = deque(call for call in self.writes if call not in taken)
        return list(taken)

    def take_all(self) -> list[Call]:
        """Remove and return all queued calls for the leader."""
        queues = self.ready, self.renewals, self.retries, self.writes, self.watches
        calls = [call for queue in queues for call in queue if not call.done]
        for queue in queues:
            queue.clear()
        return calls

    def drop_done(self) -> None:
        """Remove completed calls, which would otherwise hold memory until they reach the front of their queue."""
        self.ready = deque(call for call in self.ready if not call.done)
        self.retries = deque(call for call in self.retries if not call.done)
        self.writes = deque(call for call in self.writes if not call.done)
        self.renewals = deque(call for call in self.renewals if not call.done)
        self.watches = deque(call for call in self.watches if not call.done)

    # ---- frames --------------------------------------------------------------------------------------------------

    def new_request_id(self) -> int:
        """Allocate an id for a request that has no `Call`, such as a ping."""
        self._last_id += 1
        return self._last_id

    def ping(self, link: Link, now: float) -> Outgoing:
        """Build a ping. Any response, even an error, proves that the connection works."""
        is_held_there = bool(link.watches) and not self._route.is_forwarding
        link.on_ping_sent(request_id := self.new_request_id(), now)
        return _pack_bare(link.endpoint, request_id, RequestKind.PING, WATCHING if is_held_there else b"")

    def end_feeds(self, link: Link) -> Outgoing:
        """Build the requests that end unwanted feeds. If one is lost, the feed's next response repeats it."""
        ids = sorted(link.unwanted_ids)[:MAX_CALLS_PER_FRAME]
        link.unwanted_ids.difference_update(ids)
        requests = [(HEADING_ID, RequestKind.PING, END_WATCH + (each << _MORE_BITS).to_bytes(8)) for each in ids]
        return Outgoing(link.endpoint, pack_requests([*self._headings(), *requests]), ())

    def ask_when_leader(self, link: Link) -> Outgoing:
        """Build the request of `LeaderProbe`, with the cluster id so that the leader of another cluster rejects it."""
        link.leader_probe_id = self.new_request_id()
        request = (link.leader_probe_id << _MORE_BITS, RequestKind.PING, LEADER_ONLY)
        return Outgoing(link.endpoint, pack_requests([self._heading, request]), (), True)

    def ask_what_is_pending(self, link: Link) -> Outgoing:
        """Build the question about overdue attempts. It is forwarded if they are, so that it cannot overtake them."""
        link.question.on_sent(self.new_request_id())
        request = (link.question.id << _MORE_BITS, RequestKind.PING, WHAT_IS_PENDING)
        return Outgoing(link.endpoint, pack_requests([*self._headings(), request]), (), is_question=True)

    def _headings(self) -> list[WireRequest]:
        return [self._heading, _FORWARD] if self._route.is_forwarding else [self._heading]

    def ask_term(self, check: TermCheck) -> Outgoing:
        return _pack_bare(check.partner.endpoint, check.request_id, RequestKind.TERM)

    def ready_calls(self) -> list[Call]:
        """Return the candidates for a term check: the `ready` calls, if they are few and no write is queued."""
        if self.retries or self.writes or len(self.ready) > MAX_CHECKED_READS:
            return []
        return [call for call in self.ready if not call.done]

    def pack_pinned(self, link: Link, room: int, now: float) -> Outgoing | None:
        """Pack up to `room` calls pinned to `link` and mark them as sent. Return None if there are none."""
        calls = self._send(link, _taken(link.pinned), room, link.pending, now)
        return _frame(link, [], calls) if calls else None

    def pack_alone(self, link: Link, call: Call, now: float) -> Outgoing:
        """Pack a single call for `link`, with the cluster id so that a node of another cluster rejects it."""
        return _frame(link, [self._heading], self._send(link, iter([call]), 1, link.pending, now))

    def pack_watches(self, link: Link, now: float) -> Outgoing | None:
        """Pack queued watches and mark them as sent to `link`. Return None if there are none."""
        calls = self._send(link, _taken(self.watches), MAX_CALLS_PER_FRAME, link.watches, now)
        for call in calls:
            if call.request.origin is not None and not call.request.origin.cluster_id:
                call.request.origin.cluster_id = self._cluster_id
            if call.request.body_at is not None:
                call.request = call.request._replace(body=call.request.body_at(now))
            _fit_kind(call, link)
        return _frame(link, self._headings(), calls) if calls else None

    def pack_spread(self, link: Link, calls: list[Call], are_watches: bool, now: float) -> Outgoing:
        """Pack reads or watches that the node behind `link` is to serve itself."""
        queue = deque(calls)
        calls = self._send(link, _taken(queue), len(calls), link.watches if are_watches else link.pending, now)
        for call in reversed(queue):  # the frame is full
            self.put_back(call)
        for call in calls:
            call.spread_id = call.request_id
            _fit_kind(call, link)
        return _frame(link, [self._heading], calls)

    def pack_renewals(self, link: Link, room: int, now: float) -> Outgoing | None:
        """Pack up to `room` new renewals and mark them as sent to `link`. Return None if none can be sent."""
        if self.session is None:
            return None
        room = min(room, self.session.room(limits.RENEWAL_RESERVE))
        calls = self._send(link, _numbered(self.session, _taken(self.renewals)), room, link.pending, now)
        return _frame(link, self._headings(), calls) if calls else None

    def pack(self, link: Link, room: int, now: float, check: TermCheck | None) -> Outgoing | None:
        """Pack up to `room` calls for the leader and mark them as sent to `link`. Return None if none can be sent.

        If `check` is given, the calls must all be reads, and they join that term check.
        """
        is_small_only = self.holds_large_writes(link) or not link.window.has_room()
        calls = self._send(link, self._take(_taken_while_small if is_small_only else _taken), room, link.pending, now)
        if check is not None:
            for call in calls:
                call.in_term_id = call.request_id
        return _frame(link, self._headings() + self._fillers(), calls) if calls else None

    def _fillers(self) -> list[WireRequest]:
        """Build a batch for each run of numbers that later writes would wait for. Their responses are ignored."""
        session, fillers = self.session, []
        if session is not None and (gaps := session.take_gaps()):
            for _, run in groupby(enumerate(gaps), key=lambda each: each[1] - each[0]):
                for numbers in batched((number for _, number in run), MAX_BATCH_COMMANDS, strict=False):
                    body = pack_batch(session.id, numbers[0], session.low_water, [_FILLER] * len(numbers))
                    fillers.append((self.new_request_id() << _MORE_BITS, int(RequestKind.COMMAND), body))
        return fillers[: MAX_REQUESTS_PER_FRAME // 2]  # a gap that remains only costs a round trip

    def unsend(self, link: Link, calls: Sequence[Call]) -> None:
        """Requeue the calls of a frame that ZeroMQ did not accept."""
        for call in reversed(calls):
            link.forget(call)
            call.on_rejected(call.request_id)
            self.put_back(call)

    def _send(self, link: Link, queue: Iterator[Call], room: int, waiting: dict[int, Call], now: float) -> list[Call]:
        """Take as many calls as fit in a frame, and mark them as sent."""
        if not link.pending and not waiting:
            link.begin_waiting(now)
        request_id = self._last_id
        size_bytes = 0
        calls: list[Call] = []
        for call in islice(queue, min(room, MAX_CALLS_PER_FRAME)):
            size_bytes += call.size_bytes
            if size_bytes > MAX_FRAME_BODY_BYTES and calls:
                self.put_back(call)
                break
            request_id += 1
            call.on_sent(link, request_id, now)
            waiting[request_id] = call
            calls.append(call)
            if call.size_bytes > limits.SMALL_BYTES and call.session is not None:
                link.window.add(request_id, call.size_bytes)
                if not link.window.has_room():
                    break
        self._last_id = request_id
        return calls

    def _take(self, taken: Callable[[deque[Call]], Iterator[Call]]) -> Iterator[Call]:
        """Lazily dequeue the calls for the leader, assigning sequence numbers to new writes."""
        for call in _taken(self.ready):
            if call.session is not None:
                call.session.on_sent(call.number)
            yield call
        for call in taken(self.retries):
            assert call.session is not None
            if not call.session.may_send(call.number):
                self.retries.appendleft(call)
                break
            call.session.on_sent(call.number)
            yield call
        if self._ended_sessions:
            self._ended_sessions = [each for each in self._ended_sessions if each.low_water < each.last]
        session = self.session
        if session is not None and not (self.retries or self._ended_sessions) and session.may_send(session.last + 1):
            for call in islice(taken(self.writes), session.room()):
                call.session, call.number = session, session.next_number()
                yield call


def _fit_kind(call: Call, link: Link) -> None:
    if call.request.kind in STREAM_KINDS and call.request.kind is not link.responder.stream_kind:
        call.request = call.request._replace(kind=link.responder.stream_kind)


def _pack_bare(endpoint: str, request_id: int, kind: int, body: bytes = b"") -> Outgoing:
    return Outgoing(endpoint, pack_requests([(request_id << _MORE_BITS, kind, body)]), ())


def _numbered(session: ClientSession, renewals: Iterator[Call]) -> Iterator[Call]:
    for call in renewals:
        call.session, call.number = session, session.next_number()
        session.on_sent(call.number)
        yield call


def _frame(link: Link, items: list[WireRequest], calls: Sequence[Call]) -> Outgoing:
    """Pack `items`, followed by `calls`, into one frame."""
    _add_calls(items, calls)
    return Outgoing(link.endpoint, pack_requests(items), calls)


def _add_calls(items: list[WireRequest], calls: Sequence[Call]) -> None:
    """Encode `calls` and append them to `items`.

    Writes with consecutive sequence numbers are batched, because replicating a batch costs about as much as replicating
    a single command.
    """
    begin, count = 0, len(calls)
    while begin < count:
        call = calls[begin]
        session, request = call.session, call.placeholder or call.request
        kind = request.kind
        end = begin + 1
        if session is None:
            body = request.body
            if call.in_term_id == call.request_id:
                kind = RequestKind.READ_IN_TERM
            elif call.spread_id == call.request_id:
                kind = ANY_NODE[kind]
        else:
            end = _end_of_batch(calls, begin)
            if end == begin + 1:
                body = pack_command(session.id, call.number, session.low_water, request.op, request.arguments)
            else:
                requests = [one.placeholder or one.request for one in calls[begin:end]]
                kind = max([each.kind for each in requests])  # COMMAND covers WRITE
                commands = [(each.op, *each.arguments) for each in requests]
                body = pack_batch(session.id, call.number, session.low_water, commands)
        items.append((call.request_id << _MORE_BITS | end - begin - 1, kind, body))
        begin = end


def _end_of_batch(calls: Sequence[Call], begin: int) -> int:
    """Return the exclusive end of the batch that starts at index `begin`."""
    first = calls[begin]
    session, offset = first.session, first.number - begin
    left_bytes = MAX_BATCH_BYTES - first.size_bytes
    end = begin + 1
    for call in calls[end : begin + MAX_BATCH_COMMANDS]:
        left_bytes -= call.size_bytes
        if call.session is not session or call.number - end != offset or left_bytes < 0:
            break
        end += 1
    return end


def _taken(queue: deque[Call]) -> Iterator[Call]:
    """Lazily dequeue calls, skipping completed ones."""
    while queue:
        call = queue.popleft()
        if not call.done:
            yield call


def _taken_while_small(queue: deque[Call]) -> Iterator[Call]:
    """Like `_taken`, but stop before the first large write."""
    for call in _taken(queue):
        if call.size_bytes > limits.SMALL_BYTES:
            queue.appendleft(call)
            return
        yield call
