"""Sends reads and watches to a follower while the leader is crowded, or would be reached only through that follower.

The nodes say when there is a crowd (`zraft.actors.frontend.crowds`), and repeat that while it lasts. `home` chooses the
follower. Calls need no order between the nodes, because reads are linearizable on each, and a watch resumes by
revision.

Invariants:

- Only a call's first attempt goes to a follower, and only a success counts. Anything else repeats the call at the
  leader, so every error and every failover is as it is without this module. A read goes there only if its
  timeout leaves time for that, even if the follower fails. A wait in the throttle does not count, nor does the link's
  patience: under overload, the reads would be divided between two nodes, and the throttle could measure neither queue.
- The leader keeps the watches of a client that writes or contends for a lock, because it is the first to know a change.
- A feed lasts for a minute, so one on the wrong node is replaced: at advice, a write or a progress notification.

Its gain: `benchmarks/fast_paths.py --paths spread`.
"""

from collections import deque
from collections.abc import Iterator
from itertools import islice
from math import inf

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import MAX_CALLS_PER_FRAME, Outgoing, RequestOutbox
from zraft.client.core.calls.pending import Calls
from zraft.client.core.leases.renewals import KeptLeases
from zraft.client.core.reads.home import Home
from zraft.client.core.routing.link import WATCH_SECONDS, Link
from zraft.client.core.routing.route import Random, Route
from zraft.client.core.watches.streams import Streams
from zraft.protocol.codec import ResultCode
from zraft.protocol.spreading import ANY_NODE, follower_may_serve
from zraft.protocol.wire.clients import CROWD_OF_READS, CROWD_OF_WATCHES, ResponseStatus

# How long advice is followed. A quiet watch gets it only with each progress notification.
READS_SECONDS, WATCHES_SECONDS = 3.0, 2.5 * WATCH_SECONDS
WRITING_SECONDS = 2 * WATCH_SECONDS  # how long a client counts as writing
WORTHWHILE_READS = 16  # after this many, a forwarded client probes its node
FAILED_HOME_SECONDS = 1.5  # the longest that a failed follower keeps a read, plus some time for the leader

_OK, _RESULT_OK = ResponseStatus.OK, bytes([ResultCode.OK])


class Spread:
    """Takes the calls that a follower may serve out of the outbox, before the others are sent to the leader."""

    def __init__(
        self, route: Route, calls: Calls, outbox: RequestOutbox, leases: KeptLeases, streams: Streams, rng: Random
    ) -> None:
        self.checks_feeds = False
        """Whether the next `take_frames` must look for feeds that are on the wrong node."""
        self._streams, self._may_have_feeds = streams, False  # at a follower
        self.home = Home(route, rng)
        self.reads_until = self._watches_until = -inf
        """Until when reads count as crowded. They then share their rounds, so a term check would only add frames."""
        self._route, self._calls, self._outbox, self._leases = route, calls, outbox, leases
        self._write_count, self._wrote_at = 0, -inf
        self._forwarded_reads = 0

    def force(self) -> None:
        """Spread without a crowd, never to the leader, and even urgent reads and the watches of a writing client."""
        self.home.is_forced = True
        self.reads_until = self._watches_until = inf

    # ---- requests ------------------------------------------------------------------------------------------------

    def is_due(self) -> bool:
        """Return whether `take_frames` may have something to do."""
        outbox = self._outbox
        return bool(outbox.ready or outbox.watches or self.checks_feeds or (self._may_have_feeds and outbox.writes))

    def take_frames(self, now: float) -> Iterator[Outgoing]:
        """Yield the frames for the home, and those that look for one."""
        route, outbox, home = self._route, self._outbox, self.home
        if outbox.write_count != self._write_count:
            self._write_count, self._wrote_at = outbox.write_count, now
            self.checks_feeds |= self._may_have_feeds
        if route.is_searching:  # the followers may have no leader either
            return
        if route.is_forwarding and self._forwarded_reads < WORTHWHILE_READS:
            self._forwarded_reads += sum(map(_is_movable, islice(outbox.ready, WORTHWHILE_READS)))
        is_worthwhile = route.is_forwarding and self._forwarded_reads >= WORTHWHILE_READS
        moves_reads = outbox.ready and (is_worthwhile or now < self.reads_until)
        checks_feeds, self.checks_feeds = self.checks_feeds, False
        is_advised = route.is_forwarding or now < self._watches_until
        moves_watches = (outbox.watches or checks_feeds) and is_advised and self._is_passive(now)
        if moves_reads or moves_watches:
            home.check(now)
        if checks_feeds and (moves_watches or self._may_have_feeds):
            place = home.link if moves_watches else None
            self._streams.request_again(lambda call: (call.link if call.is_spread else None) is not place)
            self._may_have_feeds = place is not None
        if moves_reads:
            yield from self._move(outbox.ready, now)
        if moves_watches:
            self._may_have_feeds |= home.link is not None
            yield from self._move(outbox.watches, now)
        if (moves_reads or moves_watches) and (probe := home.take_probe(now)):
            self._calls.add(probe[1])
            yield outbox.pack_alone(*probe, now)
        if moves_watches and home.is_probing:
            self.checks_feeds = True

    def _is_passive(self, now: float) -> bool:
        return self.home.is_forced or (now >= self._wrote_at + WRITING_SECONDS and not self._leases.guards_keys())

    def _move(self, queue: deque[Call], now: float) -> Iterator[Outgoing]:
        while queue and (link := self.home.link) is not None:
            is_watch = queue is self._outbox.watches
            room = MAX_CALLS_PER_FRAME if is_watch else self._route.room(link)
            min_timeout = -inf if is_watch or self.home.is_forced else FAILED_HOME_SECONDS
            calls = _take_movable(queue, room, min_timeout, now)
            if not calls:
                return
            yield self._outbox.pack_spread(link, calls, is_watch, now)
            self.home.check(now)  # the send may have failed

    # ---- responses -----------------------------------------------------------------------------------------------

    def on_advice(self, link: Link, body: bytes, now: float) -> None:
        """Handle a node's report of a crowd, before the other responses in its frame."""
        is_leader = link is self._route.target and not self._route.is_searching
        if not body or self.home.is_forced or not (is_leader or link is self.home.link):
            return
        if body[0] & CROWD_OF_READS:
            self.reads_until = now + READS_SECONDS
        if body[0] & CROWD_OF_WATCHES:
            self._watches_until, self.checks_feeds = now + WATCHES_SECONDS, True
        if is_leader and link.pending:
            self.home.on_leader_wait(now - next(iter(link.pending.values())).sent_at, now)

    def on_abandoned(self, call: Call, now: float) -> None:
        """Note that a call has timed out or is canceled, so that no response will show how slow its node is."""
        if call.is_spread and call.link is self.home.link and not call.request.kind.is_watch:
            self.home.on_timeout(now - call.sent_at, now)

    def accepts(self, call: Call, link: Link, status: int, body: bytes, now: float) -> bool:
        """Return whether a follower's response completes its call. Otherwise the leader must get the call."""
        if status != _OK:
            self.home.skip(link, now)
            if status == ResponseStatus.NOT_LEADER and body != self._route.target.endpoint.encode():
                self._route.target.is_suspect = True  # a watch would take over a second to notice a frozen leader
            return False
        if not call.request.kind.is_watch:
            self.home.on_read(link, now - call.sent_at, now)
        return body[1:2] == _RESULT_OK  # any other result may be due to this node's shorter history


def _take_movable(queue: deque[Call], room: int, min_timeout: float, now: float) -> list[Call]:
    """Remove and return the calls that a follower may get. Only a frame's worth is examined, as there can be many."""
    moved: list[Call] = []
    kept: list[Call] = []
    for _ in range(min(len(queue), room, MAX_CALLS_PER_FRAME)):
        call = queue.popleft()
        timeout = call.deadline - min(now, call.throttled_at)
        (moved if timeout >= min_timeout and _is_movable(call) else kept).append(call)
    queue.extendleft(reversed(kept))
    return moved


def _is_movable(call: Call) -> bool:
    request = call.request
    is_first = not (call.request_id or call.done or request.is_for_leader)
    return is_first and request.kind in ANY_NODE and follower_may_serve(request.kind, request.body)
