"""Chooses the follower that serves a client's reads and watches while it spreads them: its *home*.

Each client ranks the members at random, and uses the first one that works. In a small cluster that may be the leader,
and then the client has no home. A client whose requests are forwarded can only use the node that it has reached.

| a candidate | becomes | if |
| --- | --- | --- |
| is probed | the home | it is not much farther away than the leader |
| is probed | skipped | otherwise, or if it does not respond |
| is the home | skipped | it rejects or loses a request, its link fails, or it is much slower than the leader was |

A member is skipped for longer each time, so one that keeps failing delays few calls.
"""

from dataclasses import dataclass
from functools import partial
from math import inf
from operator import itemgetter

from zraft.client.core.calls.call import Call
from zraft.client.core.request_types import Request
from zraft.client.core.routing.link import MAX_ROUND_TRIP_SECONDS, Link
from zraft.client.core.routing.route import Random, Route
from zraft.errors import ZraftError
from zraft.protocol.kinds import RequestKind

PROBE = Request("probe", RequestKind.PING, itemgetter(1), b"")

CHOOSE_SECONDS = 1.0  # how often the client checks whether a member of a higher rank is no longer skipped
SKIP_SECONDS, MAX_SKIP_SECONDS = 1.0, 32.0
FORCED_SKIP_SECONDS = 0.2
FARTHER_SECONDS = 0.02  # by how much a home's round trip may exceed the leader's
SLOW_SECONDS, SLOW_READS = 0.1, 8  # this many reads in a row are too slow if they also take twice the leader's time
COMPARABLE_SECONDS = 60.0  # how long the leader's time counts; its load may have ended since
MAX_SHARING_MEMBERS = 4  # with more, the leader has enough work in confirming the followers' reads


@dataclass(slots=True)
class _Member:
    rank: float
    skipped_until: float = -inf
    skip_seconds: float = 0.0


class Home:
    """`link` leads to the home, or is None. `check` must be called before it is used."""

    def __init__(self, route: Route, rng: Random) -> None:
        self.link: Link | None = None
        self.is_forced = False
        """Whether to use a follower whenever one works, however slow or distant. See `Spread.force`."""
        self._route, self._rng = route, rng
        self._members: dict[str, _Member] = {}
        self._choose_at = 0.0
        self.is_probing = False
        self._distant: Link | None = None  # a candidate that has yet to be compared with the leader
        self._leader_seconds, self._leader_at = 0.0, -inf
        self._slow_reads = 0

    def check(self, now: float) -> None:
        """Leave the home if its link has failed, or the route no longer fits it."""
        link, route = self.link, self._route
        if link is None:
            return
        if link.lost or link.send_failed_at is not None or link.is_dead(now):
            self.skip(link, now)
        elif (link is route.target) != route.is_forwarding or route.links.get(link.endpoint) is not link:
            self.link, self._choose_at = None, 0.0

    def skip(self, link: Link, now: float) -> None:
        if link is self.link:
            self.link, self._choose_at = None, 0.0
        member = self._member(link)
        if now >= member.skipped_until:  # a follower rejects all its calls at once
            has_failed_recently = now < member.skipped_until + MAX_SKIP_SECONDS
            member.skip_seconds = (
                min(2 * member.skip_seconds, MAX_SKIP_SECONDS) if has_failed_recently else SKIP_SECONDS
            )
            member.skipped_until = now + (FORCED_SKIP_SECONDS if self.is_forced else member.skip_seconds)

    # ---- speed ---------------------------------------------------------------------------------------------------

    def on_leader_wait(self, seconds: float, now: float) -> None:
        """Note how long a call has taken on the crowded leader."""
        self._leader_seconds, self._leader_at = max(seconds, 0.9 * self._leader_seconds), now

    def on_read(self, link: Link, seconds: float, now: float) -> None:
        """Note how long a read has taken on a follower."""
        self._slow_reads = self._slow_reads + 1 if link is self.link and self._is_slow(seconds, now) else 0
        if self._slow_reads >= SLOW_READS:
            self.skip(link, now)

    def on_timeout(self, seconds: float, now: float) -> None:
        """Note that a read has waited in vain at the home for this long."""
        if self.link is not None and self._is_slow(seconds, now):
            self.skip(self.link, now)

    def _is_slow(self, seconds: float, now: float) -> bool:
        if seconds <= SLOW_SECONDS or self.is_forced:
            return False
        return seconds > 2 * self._leader_seconds or now > self._leader_at + COMPARABLE_SECONDS

    # ---- probes --------------------------------------------------------------------------------------------------

    def take_probe(self, now: float) -> tuple[Link, Call] | None:
        """Return a call that must be sent to a link, if one is due."""
        if self.is_probing or (now < self._choose_at and self._distant is None):
            return None
        if self._distant is not None:
            link, on_done = self._route.target, partial(self._on_compared, self._route.target, self._distant, now)
            self._distant = None
        else:
            self._choose_at = now + (FORCED_SKIP_SECONDS if self.is_forced else CHOOSE_SECONDS)
            best = self._best(now)
            if best is None or best is self.link:
                self.link = best
                return None
            link, on_done = best, partial(self._on_probed, best, now)
        self.is_probing = True
        return link, Call(PROBE, now + MAX_ROUND_TRIP_SECONDS + link.handshake_seconds, on_done, True)

    def _best(self, now: float) -> Link | None:
        route = self._route
        links = [route.target] if route.is_forwarding else route.known_links()
        self._members = {link.endpoint: self._member(link) for link in links}
        leader_shares = len(links) <= MAX_SHARING_MEMBERS and not self.is_forced
        usable = [link for link in links if now >= self._member(link).skipped_until]
        if route.is_forwarding:
            return usable[0] if usable else None
        # The target may be a second address of the leader, such as one with a host name.
        leaders = [link for link in usable if link.responder is route.target.responder]
        usable = [link for link in usable if leader_shares or link not in leaders]
        best = max(usable, key=lambda link: self._member(link).rank, default=None)
        return None if best in leaders else best

    def _member(self, link: Link) -> _Member:
        if link.endpoint not in self._members:
            self._members[link.endpoint] = _Member(self._rng.uniform(0, 1))
        return self._members[link.endpoint]

    def _on_probed(self, link: Link, asked_at: float, body: bytes | None, error: ZraftError | None) -> None:
        self.is_probing = False
        if error is not None:
            self._choose_at = 0.0
            self.skip(link, asked_at + (0.0 if self.is_forced else MAX_ROUND_TRIP_SECONDS))
        elif self.is_forced or link.round_trip_seconds <= self._route.target.round_trip_seconds + FARTHER_SECONDS:
            self._move_to(link)
        else:
            self._distant = link  # or this process is busy, which delays a response from the leader as much

    def _on_compared(
        self, leader: Link, link: Link, asked_at: float, body: bytes | None, error: ZraftError | None
    ) -> None:
        self.is_probing = False
        if error is None and link.round_trip_seconds <= leader.heard_at - asked_at + FARTHER_SECONDS:
            self._move_to(link)
        else:
            self._choose_at = 0.0
            self.skip(link, asked_at)

    def _move_to(self, link: Link) -> None:
        if link is not self._route.target:  # it may have stalled during the probe, or when it was the leader
            link.forget_delays()
        self.link, self._slow_reads = link, 0
