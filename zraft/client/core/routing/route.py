"""Tracks the presumed leader, and chooses the next endpoint to try when it fails.

Most requests need the leader, but all that a client knows about it can be wrong: redirects are stale during an
election, members are replaced, and an advertised address may be unreachable from the client's network. The search must
still find a way to the leader, without following redirects in a loop or flooding a cluster that has none. A wrong
guess costs only time, because a follower rejects or forwards such requests.

An endpoint may be a load balancer, so it is reconnected, with backoff, while its node has no leader or stays busy.
"""

from collections.abc import Sequence
from math import inf
from typing import Protocol

from zraft.client.core.addresses import DEFAULT_ENDPOINTS, is_endpoint
from zraft.client.core.calls.call import Call
from zraft.client.core.routing.link import Link, LinkState, Obstacle
from zraft.flow import limits
from zraft.protocol.rejections import Reason
from zraft.protocol.wire.clients import ResponseStatus

# The backoff when there is no leader or a node is overloaded. Jitter prevents a thundering herd.
MIN_HOLD_SECONDS = 0.020
MAX_HOLD_SECONDS = 0.050

# The client fails over from a node that has responded with only BUSY or UNKNOWN for this long.
BUSY_SECONDS = 1.0

# A leader search that takes this long also tries the configured endpoints that are no longer members.
LAST_RESORT_SECONDS = 1.0

# A configured endpoint may be a load balancer, so it is reconnected after this long without a leader or a handshake.
# Each repetition doubles the range of a random extra delay, so that an outage causes no storm of connections.
RECONNECT_SECONDS = 1.0
MAX_RECONNECT_DOUBLINGS = 4
MEMBER_RECONNECT_SECONDS = 30.0  # the extra delay for a member's own address, which hardly leads to another node

MAX_PROBES = 32  # calls for the leader in flight during a search, because each follower would reject them in turn

# The limit on known endpoints, well above any cluster size. Beyond it, the one that was silent longest is evicted.
MAX_LINKS = 64

REVOKED_SECONDS = 10.0  # time for a key rotation, and for a load balancer to choose a node with a current access list
REVOKED = "most nodes have rejected these credentials since they last worked"
"""The reason for a timeout that ends even an indefinite wait. New credentials may just not have reached the nodes."""


class Random(Protocol):
    """The part of `random.Random` that the core uses."""

    def uniform(self, a: float, b: float, /) -> float: ...


class Route:
    """The presumed leader (`target`), and the search for a new one.

    When the target rejects a request, is unreachable or stays busy, the client moves to the next untried node. A
    redirect takes priority. A redirect to a node that was already tried is followed once more after a pause and then
    ignored, because it may be stale. After trying all nodes, the client backs off and starts over. A successful
    response from the target ends the search.

    The *known* endpoints are those of presumed members: at first the configured ones (`given`), later the discovered
    ones. Configured endpoints that are no longer known are a last resort for the search and for discovery, used when
    all known ones are down or the search takes too long.

    Once a redirect cannot be followed, the client asks every node to forward its requests (`is_forwarding`). The
    target may then be a follower, until `LeaderProbe` finds a direct route.

    | state | meaning | ends when |
    | --- | --- | --- |
    | searching | The target is a guess, so it gets only `MAX_PROBES` calls. | the target succeeds (`settled`) |
    | settled | The target gets the full window, and watches are sent. | it fails, or the cluster is replaced |

    Invariants:

    - There is always a target, and at least one known endpoint.
    - `links` has the target, every configured endpoint and every link with calls.
    - Only the target's success ends a search. A rejection from another link never changes the target, because it
      responds to an older attempt.
    """

    def __init__(self, endpoints: Sequence[str], rng: Random) -> None:
        self.links = {endpoint: Link(endpoint) for endpoint in endpoints}
        self.target = self.links[endpoints[0]]
        self.hold_until = 0.0
        """Nothing is sent to the target before this time."""
        self.given = list(endpoints)
        """The configured endpoints, which are never forgotten."""
        self.is_searching = True
        """True until the target proves that it is the leader or can reach it."""
        self.served_at = -inf
        """When a response last proved that the target is the leader or can reach it."""
        self.is_forwarding = False
        """Whether a follower is asked to forward requests instead of redirecting them. It applies in both states."""
        self.discovers = True
        """Whether to use other endpoints than the configured ones."""
        self.all_failed = False
        """Set when a search has tried all nodes without success. The core resets it."""
        self.dropped: set[str] = set()
        """The endpoints whose sockets the runner should close."""
        self._known = dict.fromkeys(endpoints)  # an ordered set, which gives the order of the search
        self._advertised: set[str] = set()  # the configured endpoints that a node has named as a member's
        self._rng = rng
        self._tried: set[str] = set()  # failed as the target in this pass of the search; empty while settled
        self._tried_again: set[str] = set()  # those of `_tried` that a redirect has made the target once more
        self._searching_since = 0.0  # when a failure last ended the settled state
        self._busy_since = inf  # the first BUSY or UNKNOWN since the last success, even from an earlier target
        self._has_forwarded = False  # whether the latest route that worked was indirect
        self._proof = False  # see `take_proof`
        self._spares: dict[str, Link] = {}  # see `close_spare`

    def link(self, endpoint: str) -> Link:
        """Return the link to `endpoint`, creating it if necessary. The endpoint need not be a member."""
        if endpoint not in self.links:
            self.links[endpoint] = Link(endpoint)
        return self.links[endpoint]

    def room(self, link: Link, reserve: int = 0) -> int:
        """Return how many more requests may be sent to `link` now."""
        room = limits.MAX_IN_FLIGHT - len(link.pending)
        if self.is_searching and link is self.target:
            # Stale reads end no search. If they counted, their backlog could hold up the calls that do, forever.
            room = min(room, MAX_PROBES - link.count_leader_calls())
        return max(0, room + reserve)

    # ---- the leader ----------------------------------------------------------------------------------------------

    def settled(self, link: Link) -> bool:
        """Record a response that proves that `link` leads or reaches the leader. Return whether this ends a search."""
        if link is not self.target:
            return False
        self._proof, self.served_at = True, link.heard_at
        self._busy_since = inf
        if not self.is_searching:
            return False
        self.is_searching = False
        self._has_forwarded = self.is_forwarding
        for each in self.links.values():
            each.on_leader_found()
        self.close_kept_spares()
        self._tried.clear()
        self._tried_again.clear()
        return True

    def on_silence_ended(self, link: Link) -> None:
        """Make `link`, which was only slow, the target again if no other leader has been found."""
        if self.is_searching:
            self._set_target(link)

    def not_leader(self, link: Link, hint: str, now: float) -> None:
        """Handle a NOT_LEADER response from `link`. `hint` is the leader's endpoint, or "" if unknown."""
        if link is not self.target:
            self.late_hint(hint)  # a response to an earlier attempt must not override the target
            return
        self._fail(link, now)
        self.on_leaderless(link, Obstacle.OTHER_NODE if hint else Obstacle.NO_LEADER, now)
        hinted = self._find(hint)
        asked_at = now - link.round_trip_seconds  # on a long link, no endpoint is skipped for a whole round trip
        if hinted is None or hinted is link or hinted.is_dead(asked_at) or hinted.endpoint in self._tried_again:
            # Sending a large message again through another node would only congest the link that is carrying it.
            if hint and not any(each.may_be_transferring(now) for each in self.links.values()):
                self.is_forwarding = True
            self._try_next(now)
            return
        if hinted.endpoint in self._tried:  # it may have been elected since, or this is a redirect loop
            self._tried_again.add(hinted.endpoint)
            self._pause(now)
        self._set_target(hinted)

    def leads(self, link: Link) -> None:
        """Send directly to `link` from now on, because its node has reported that it leads."""
        self.is_forwarding = self._has_forwarded = False
        self.hold_until = 0.0
        self._busy_since = inf
        self._set_target(link)

    def late_hint(self, hint: str) -> None:
        """During a search, add the endpoint from a late redirect to the candidates."""
        if self.is_searching:
            self.add_known([hint])

    def on_busy(self, link: Link, now: float) -> None:
        """Handle a BUSY or UNKNOWN response. These are usually transient, so fail over only if they persist."""
        if link is not self.target:
            return
        self._busy_since = min(self._busy_since, now)
        if now - self._busy_since < BUSY_SECONDS:
            self.hold(now)
            return
        self._fail(link, now)
        self.on_leaderless(link, Obstacle.BUSY, now)
        self._pause(now)
        self._try_next(now)

    def on_attempt_lost(self, link: Link, now: float) -> None:
        if link is self.target:
            self._fail(link, now)
            self.on_leaderless(link, Obstacle.BUSY, now)
            self._try_next(now)

    def is_lost(self, endpoint: str, now: float) -> bool:
        """Return whether `endpoint` has a link that is down or silent."""
        return endpoint in self.links and self.links[endpoint].is_dead(now)

    def on_lost(self, link: Link, now: float, holds_calls: bool = False) -> None:
        """Skip `link` for a while, because it is down or silent."""
        link.on_lost(holds_calls, now)
        if link is self.target:
            self.is_forwarding = self.is_forwarding and not link.may_be_transferring(now)
            self._fail(link, now)
            self._try_next(now)

    def on_writable(self, link: Link) -> None:
        """Record that `link` is connected, and make it the target if the current target has never connected."""
        link.on_writable()
        known = link.endpoint in self._known or link.endpoint in self.given
        if known and self.target.send_failed_at is not None and not self.target.connected:
            self.target = link

    def hold(self, now: float) -> None:
        """Back off briefly, after which every endpoint may be tried again."""
        self._pause(now)
        self._tried.clear()
        self._tried_again.clear()

    def next_wakeup(self, is_waiting: bool, now: float) -> float:
        """Return when the next backoff or silence timer expires, or inf if there is none.

        `is_waiting` says whether calls for the leader are queued.
        """
        wakeup = inf
        if is_waiting:
            wakeup = _sooner(wakeup, self.hold_until, now)
            wakeup = _sooner(wakeup, self.target.may_send_at(), now)
        for link in self.links.values():
            if link.pending or link.watches:
                wakeup = min(wakeup, link.silence_ends_at(), link.reconnect_at)
            if link.pinned:
                wakeup = _sooner(wakeup, link.may_send_pinned_at(), now)
        return wakeup

    def _pause(self, now: float) -> None:
        self.hold_until = now + self._rng.uniform(MIN_HOLD_SECONDS, MAX_HOLD_SECONDS)

    def _fail(self, link: Link, now: float) -> None:
        if not self.is_searching:
            self.is_searching = True
            self._searching_since = now
        self._proof = False
        self._tried.add(link.endpoint)

    def _find(self, hint: str) -> Link | None:
        self.add_known([hint])
        return self.links[hint] if hint in self._known else None

    def _try_next(self, now: float) -> None:
        others = self.known_links()
        alive = [link for link in others if not link.is_dead(now)]
        last_resort = self._last_resort(now)
        others += last_resort
        alive += [link for link in last_resort if not link.is_dead(now)]
        for link in alive:
            if link.endpoint not in self._tried:
                self._set_target(link)
                return
        self.all_failed = True
        self.hold(now)
        self._set_target(alive[0] if alive else min(others, key=lambda link: link.dead_until))

    def _set_target(self, link: Link) -> None:
        self.target = link
        link.on_chosen()

    def known_links(self) -> list[Link]:
        """Return the links to the known members in round-robin order, starting after the target."""
        return _after(self.target.endpoint, [self.links[known] for known in self._known])

    def start_over(self) -> None:
        """Restart the search from the configured endpoints, because another cluster has replaced the previous one."""
        self._known = dict.fromkeys(self.given)
        for link in self.links.values():
            link.on_cluster_replaced()
        self.is_searching = True
        self.is_forwarding = False
        self._proof = False
        self._busy_since = inf
        self._tried.clear()
        self._tried_again.clear()
        self.hold_until = 0.0
        self._set_target(next((link for link in self.known_links() if link.connected), self.links[self.given[0]]))

    # ---- reconnections -------------------------------------------------------------------------------------------

    def on_leaderless(self, link: Link, obstacle: Obstacle, now: float) -> None:
        until = link.leaderless_until
        if until == inf:
            until = now + RECONNECT_SECONDS + self._extra_seconds(link)
        link.on_leaderless(until, obstacle, now)

    def on_silent(self, link: Link, now: float) -> None:
        if link.state is not LinkState.SILENT:
            link.on_silent(self._extra_seconds(link), now)

    def on_send_failed(self, link: Link, now: float) -> None:
        """Limit the handshake of a reconnection, because a load balancer may have chosen the frozen node again."""
        if link.state is LinkState.RECONNECTING and link.reconnect_at == inf:
            link.reconnect_later(now + RECONNECT_SECONDS + link.handshake_seconds + self._extra_seconds(link))
        if link.is_rejecting:
            link.on_credentials_rejected(now)

    def _extra_seconds(self, link: Link) -> float:
        """Return how much longer than the minimum to wait before reconnecting `link`."""
        if link.endpoint not in self.given:
            return inf
        doublings = min(link.reconnects, MAX_RECONNECT_DOUBLINGS)
        backoff = RECONNECT_SECONDS * self._rng.uniform(0, 2**doublings - 1) if doublings else 0.0
        return backoff + (MEMBER_RECONNECT_SECONDS if link.endpoint in self._advertised else 0.0)

    def is_revoked(self) -> bool:
        """Return whether most nodes have kept rejecting credentials that have worked.

        Behind a tunnel or a firewall, some members' addresses never work, and so never reject anything. For any other
        client they count, because they may merely be down.
        """
        links = list(self.links.values())
        if self._has_forwarded or not self._advertised:
            links = [link for link in links if link.connected or link.endpoint in self.given or link.is_rejecting]
        rejecting = sum(link.rejected_seconds >= REVOKED_SECONDS for link in links)
        return 2 * rejecting > len(links) and any(link.connected for link in links)

    # ---- the members ---------------------------------------------------------------------------------------------

    @property
    def endpoints(self) -> list[str]:
        """The configured endpoints, followed by the discovered ones."""
        return list(dict.fromkeys((*self.given, *self._known)))

    @property
    def has_heard_any(self) -> bool:
        return any(link.heard_at > -inf for link in self.links.values())

    def add_known(self, endpoints: Sequence[str]) -> None:
        """Add member endpoints, ignoring malformed ones."""
        self._advertised.update(endpoint for endpoint in endpoints if endpoint in self.given)
        for endpoint in endpoints:
            if endpoint in self._known or not self.discovers or not is_endpoint(endpoint):
                continue
            if len(self._known) >= MAX_LINKS and not self._evict_one(endpoints):
                return
            self._known[endpoint] = None
            self.link(endpoint)

    def replace_known(self, endpoints: Sequence[str]) -> None:
        """Replace the member endpoints, and close idle links to former members."""
        known, self._known = self._known, {}
        self.add_known(endpoints)
        if not self._known:
            self._known = known
            return
        for link in list(self.links.values()):
            if link.endpoint not in self._known and not self._is_in_use(link):
                self._close(link)

    def _evict_one(self, spared: Sequence[str]) -> bool:
        """Evict an idle known endpoint that is not in `spared`. Return whether there was one."""
        needed = set(spared)
        links = [self.links[endpoint] for endpoint in self._known if endpoint not in needed]
        idle = [link for link in links if not self._is_in_use(link)]
        if not idle:
            return False
        silent = min(idle, key=lambda link: link.heard_at)
        del self._known[silent.endpoint]
        self._close(silent)
        return True

    def close_spare(self, link: Link) -> None:
        """Close a link that was opened for a single request, unless it is now in use.

        It stays open until a search ends, because it may be the leader's, and a handshake takes several round trips.
        """
        self._spares[link.endpoint] = link
        if not self.is_searching:
            self.close_kept_spares()

    def close_kept_spares(self) -> None:
        while self._spares:
            endpoint, link = self._spares.popitem()
            if self.links.get(endpoint) is link and not self._is_in_use(link):
                self._close(link)

    def _is_in_use(self, link: Link) -> bool:
        return link is self.target or link.has_calls()

    def _close(self, link: Link) -> None:
        del self.links[link.endpoint]
        self.dropped.add(link.endpoint)
        if link.endpoint in self.given:
            self.links[link.endpoint] = Link(link.endpoint, link.round_trip_seconds)  # opened again when it is needed

    def hang_up(self, link: Link) -> None:
        """Close the socket of `link`. The next send reopens it.

        This recovers from a connection to another program, or from a TCP self-connection while a local node is down.
        """
        self.dropped.add(link.endpoint)

    def hang_up_idle(self) -> None:
        for link in self.links.values():
            if not link.has_calls():
                self.hang_up(link)

    def take_proof(self) -> bool:
        """Return whether the target has proved, since the last call, that it leads or reaches the leader."""
        proof, self._proof = self._proof, False
        return proof

    def next_known(self, endpoint: str, now: float) -> Link:
        """Return the next link after `endpoint` in round-robin order, preferring links that have not failed."""
        links = [self.links[known] for known in self._known] + self._last_resort(now)
        others = _after(endpoint, links)
        return next((link for link in others if not link.is_dead(now)), others[0])

    def _last_resort(self, now: float) -> list[Link]:
        """Return the configured endpoints that are not members, if all members are down or the search is slow.

        While forwarding they are always candidates, because one may be a tunnel and the only way to the cluster.
        """
        is_long = self.is_searching and now - self._searching_since >= LAST_RESORT_SECONDS
        if is_long or self.is_forwarding or all(self.links[endpoint].is_dead(now) for endpoint in self._known):
            return [self.links[endpoint] for endpoint in self.given if endpoint not in self._known]
        return []


def _sooner(wakeup: float, instant: float, now: float) -> float:
    """Return `instant` if it lies between `now` and `wakeup`, otherwise `wakeup`."""
    return instant if now < instant < wakeup else wakeup


def last_error(endpoint: str, status: int, text: str) -> str:
    """Describe a rejection with this `ResponseStatus` and body, for an error message."""
    if status == ResponseStatus.NOT_LEADER:
        if text:
            return f"{endpoint} redirects to the leader at {text}"
        return f"{endpoint} has no leader: if that persists, run `zraft-cli health`"
    if status == ResponseStatus.BUSY:
        return f"{endpoint} is busy: {text}" if text else f"{endpoint} is busy"
    if status == ResponseStatus.OTHER_CLUSTER:
        return f"{endpoint} belongs to another cluster, {text}"
    return f"{endpoint} lost track of the request"


def describe_timeout(call: Call, route: Route, last_error: str) -> tuple[str, Reason]:
    """Describe why a call timed out. `last_error` is the most recent failure, if any."""
    if call.shortage:
        return f"timed out; {call.shortage}", Reason.OTHER
    if call.pinned and call.link is not None:
        link = route.link(call.link.endpoint)
        reachable = link.connected and link.send_failed_at is None
        return f"{link.endpoint} {link.describe_failure(reachable, route.has_heard_any)}", Reason.OTHER
    if not any(link.connected for link in route.links.values()):
        for link in route.links.values():
            if link.last_error:
                return f"timed out; {link.endpoint} {link.last_error}", Reason.NO_CONNECTION
        is_default = tuple(route.given) == DEFAULT_ENDPOINTS
        advice = ": start a local cluster with `zraft-cluster`, or set ZRAFT_ENDPOINTS"
        if not is_default:
            advice = ": check that the nodes are running, and that these are their `client` addresses"
        return f"timed out; no node can be reached at {', '.join(route.links)}{advice}", Reason.NO_CONNECTION
    if route.is_revoked():
        return f"timed out; {REVOKED}", Reason.CREDENTIALS_REVOKED
    if call.refusal:
        return f"timed out; {call.refusal}", Reason.OTHER
    is_at_leader = call.link is route.target and not route.is_searching
    if is_at_leader and not last_error.startswith(route.target.endpoint):
        last_error = ""  # the failure of another node did not hold this call up
    return f"timed out; last error: {last_error}" if last_error else "timed out", Reason.OTHER


def _after(endpoint: str, links: list[Link]) -> list[Link]:
    """Rotate `links` to start after `endpoint`, if it is among them."""
    start = next((position for position, link in enumerate(links, 1) if link.endpoint == endpoint), 0)
    return links[start:] + links[:start]
