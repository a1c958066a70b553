"""The health of one connection to a node.

ZeroMQ reconnects by itself and does not report lost messages. A frozen node, a lost request and a large message on a
slow network therefore all look like silence. Waiting delays a failover, but retrying early can keep a large message
from ever arriving. So **a clock may only ask:** it may ping the node, ask what the node holds, or ask the others who
leads. A request counts as lost only if

- the node has responded to a later question without listing it (`question`), or
- a ping has timed out, and TCP has stopped moving bytes (`Link.is_moving`). The link is then *silent*.

Only Linux reports moving bytes, and a proxy hides them. So even on a silent link, calls that need the leader stay until
another one is found, or until their size no longer explains the silence. Then the client reconnects a configured
endpoint, which may be a load balancer, unless a request that cannot be repeated is pending.

A busy node is silent too, so the timers for pings and questions grow with its delays (`patience`). A client still
leaves a frozen leader in time, because it asks the other nodes after a fixed silence (`leader_probe`).

None of this proves that a request was not applied. An attempt that is presumed lost stays unresolved (see
`Call`), and its late response is still accepted.
"""

from collections.abc import Callable
from enum import Enum, auto
from math import inf

from zraft.client.core.calls.call import Attempts, Call
from zraft.client.core.reads.responders import Responder
from zraft.client.core.routing.patience import Patience
from zraft.flow.limits import SMALL_BYTES
from zraft.flow.tcp_progress import Progress
from zraft.flow.windows import ByteWindow
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import Reason, classify
from zraft.protocol.wire.clients import WATCH_MS

CHECK_ADDRESS = "check that it is the `client` address of a node"

# How long to wait after a failed send before retrying the link or failing over.
SEND_RETRY_SECONDS = 0.03

# A link with pending requests is pinged after the first interval without a frame. The ping times out after the second,
# plus the link's round trip.
PING_AFTER_SECONDS = 0.1
SILENT_AFTER_PING_SECONDS = 0.3
TRANSFER_SECONDS = 3.0  # allowed for a pause of a transfer on a lossy link, and for a response of unknown size
REPEATED_BYTES_A_SECOND = 50_000  # allowed for the size of a request
MAX_ROUND_TRIP_SECONDS = 2.0  # of any link that works, because libzmq gives up connecting after this long
HANDSHAKE_ROUND_TRIPS = 9  # a handshake takes up to five, and with credentials it may need a second attempt

# How long a failed link is skipped, unless a frame arrives on it first.
DEAD_SECONDS = 1.0
MAX_REJECTION_GAP_SECONDS = 5.0  # a search tries each link sooner, so the link was idle, and may have worked meanwhile

# Without changes, a node holds a watch for this long, so a link with only watches is pinged less often. So is one
# that is busy with a transfer.
WATCH_SECONDS = WATCH_MS / 1000
PING_WATCHED_AFTER_SECONDS = 1.0


class Question:
    """A link's request for the list of the attempts that its node holds. `question` explains and runs it."""

    def __init__(self) -> None:
        self.is_due = False
        self.id = 0
        self.is_overtaken = False  # whether the last scan found that a later request had a response
        self.scan_at = 0.0
        self.advanced_at = -inf
        """When the oldest pending call last got a response. While that goes on, later calls are queued, not lost."""

    def on_sent(self, request_id: int) -> None:
        self.is_due, self.id, self.is_overtaken = False, request_id, False


class LinkState(Enum):
    """What a client knows about a connection. A frame makes it CONNECTED from any state."""

    NEW = auto()
    """It has never been established."""
    CONNECTED = auto()
    """It has been established. A failed send suggests that it has been lost."""
    SILENT = auto()
    """A ping has timed out since the last frame. The node may be frozen, or a large message may be in transit."""
    RECONNECTING = auto()
    """The client has closed it, and the next one has yet to complete its handshake."""


class Obstacle(Enum):
    """Why a node that responds does not bring a client to the leader."""

    NO_LEADER = auto()
    """It names no leader."""
    OTHER_NODE = auto()
    """The client has to turn to another node, which may take a handshake."""
    BUSY = auto()
    """It keeps responding with BUSY or UNKNOWN, or loses requests. It may be an overloaded leader."""


_CONNECTED = LinkState.CONNECTED  # looking up a member for each frame would be slow


class Link(Attempts):
    """The connection to one endpoint. Only its own methods change its health. Times are in monotonic seconds.

    | event | `state` afterwards |
    | --- | --- |
    | a frame arrives | CONNECTED |
    | the socket becomes writable | CONNECTED, except that SILENT stays |
    | a ping times out | SILENT |
    | the client gives up the connection | RECONNECTING |

    Two timers apply in every state: after a failed send, the link backs off (`may_send`), and after a failover, the
    leader search skips it (`is_dead`).

    A frame cancels both timers, the ping and `reconnect_at`. It does not cancel `leaderless_until`, because a node
    without a leader responds too.
    """

    def __init__(self, endpoint: str, round_trip_seconds: float = 0.0) -> None:
        super().__init__(endpoint)
        self.window = ByteWindow(self.pending)
        self.responder = Responder()
        """The sender of the latest frame, including the one that is being processed."""
        self.leader_probe_id = 0
        """The id of the latest request that the node responds to once it leads."""
        self.question = Question()
        self.progress: Callable[[], Progress] = Progress
        """Returns what TCP knows about the connection, if the runner can tell."""
        self.round_trip_seconds = round_trip_seconds
        """The fastest response to a request about the node itself, or 0. Unlike TCP's figure, it spans any proxy."""

        self.state = LinkState.NEW
        self.holds_calls = False
        """Whether calls stay here after a failover, in case a large message is in transit. True only in SILENT."""
        self.heard_at = -inf
        """When the last frame arrived, on this connection or an earlier one."""
        self.send_failed_at: float | None = None
        """The time of the last failed send, or None once the socket is writable again."""
        self.last_error = ""
        """The reason why connecting to the node fails, or "" if no failure is known."""
        self.rejected_seconds = 0.0
        """For how long every send has failed because the handshake rejects the credentials."""
        self.dead_until = 0.0
        """Until when the leader search prefers other links. A frame or a writable socket ends that early."""
        self.ping_sent_at: float | None = None
        """When the current silence triggered a ping, or None if it has not yet."""
        self.reconnect_at = inf
        """When to give up a connection that is still SILENT or RECONNECTING. Always inf for a discovered endpoint."""
        self.leaderless_until = inf
        """From when on the connection may be given up, if its node keeps rejecting calls. See `stays_leaderless`."""
        self.reconnects = 0
        """How often a connection was given up since a search last found the leader."""
        self.ping_due = False
        """Whether the core must send a ping with its next frames."""
        self.timed_ping_id = 0
        """The id of the latest ping whose delay is measured."""
        self._timed_ping_at = 0.0
        self._obstacle, self._obstacle_at = Obstacle.NO_LEADER, -inf  # the latest one
        self._malformed = ""  # what was wrong with the last frame
        self._failed_at = -inf  # like `send_failed_at`, but never reset
        self._quiet_since = 0.0  # the start of the silence timer, see `begin_waiting`
        self._check_at = 0.0  # after a ping: when to check whether it has timed out
        self._moved_at = -inf  # see `is_moving`; it is kept because TCP does not report the end of an upload
        self._keepalive_at = -inf  # of the last empty frame, whose bytes are no sign of a download
        self._silent_since = inf  # when a transfer stopped, or else when the link entered SILENT; meaningless otherwise
        self._patience = Patience()
        self._delays_from = -inf  # see `on_stalled`; inf until the next frame
        self._pinned_hold_until = 0.0  # unlike `send_failed_at`, a leader search does not reset it

    # ---- transitions ---------------------------------------------------------------------------------------------

    def on_frame(self, now: float) -> None:
        """Record that a frame has arrived, which proves that the link works."""
        self.begin_waiting(now)
        self.state = _CONNECTED
        self.holds_calls = False
        self.reconnect_at = inf
        self.heard_at = now
        if self._delays_from > now:
            self._delays_from = now
        self.dead_until = self._pinned_hold_until = self.rejected_seconds = 0.0
        self.send_failed_at = None
        self.last_error = self._malformed = ""

    def on_oldest_response(self, now: float) -> None:
        """Record that the oldest pending call has a response. Its wait behind earlier calls was no silence."""
        if (call := next(iter(self.pending.values()), None)) is not None:
            self._patience.on_response(self._delay_since(max(call.sent_at, self.question.advanced_at), now), now)
        self.question.advanced_at = now

    def on_watch_response(self, call: Call, now: float) -> None:
        """Record a response to a watch, or a batch of its stream. It is late if the watch should have ended."""
        self._patience.on_delay(self._delay_since(call.sent_at + WATCH_SECONDS, now), now)

    def on_feed_response(self, call: Call, now: float) -> None:
        """Expect the next response as if the feed had just been sent, and had never been interrupted."""
        call.sent_at, call.reconnects = now, 0
        self.watches[call.request_id] = self.watches.pop(call.request_id)  # the oldest comes first
        if call.earlier:  # they would keep their links from becoming the home for as long as the feed lasts
            call.withdraw_earlier()

    def forget_delays(self) -> None:
        """Reset the timers, because the node has a new role. A failure may have caused the delays, and lost calls."""
        self._patience = Patience()

    def on_stalled(self) -> None:
        """Trust a failed follower no longer than a new one. What its failure delays says nothing about its load."""
        self._patience, self._delays_from = Patience(), inf

    def _delay_since(self, since: float, now: float) -> float:
        """Return the part of a wait that the distance does not explain."""
        return now - max(since, self._delays_from) - (self.round_trip_seconds or MAX_ROUND_TRIP_SECONDS)

    def on_malformed_frame(self, error: str) -> None:
        self._malformed = error

    def on_round_trip(self, seconds: float) -> None:
        self.round_trip_seconds = min(self.round_trip_seconds or MAX_ROUND_TRIP_SECONDS, seconds)

    def on_writable(self) -> None:
        """Record that the socket accepts frames. That does not end a silence, because a proxy accepts them too."""
        if self.state is not LinkState.SILENT:
            self.state = LinkState.CONNECTED
            self.reconnect_at = inf
        self.dead_until = self._pinned_hold_until = self.rejected_seconds = 0.0
        self.send_failed_at = None

    def on_send_failed(self, last_error: str, had_pinned_calls: bool, now: float) -> None:
        self.send_failed_at = now
        was_rejecting, gap_seconds = self.is_rejecting, now - self._failed_at
        self.last_error, self._failed_at = last_error, now
        is_repeated = was_rejecting and self.is_rejecting and gap_seconds < MAX_REJECTION_GAP_SECONDS
        self.rejected_seconds = self.rejected_seconds + gap_seconds if is_repeated else 0.0
        if had_pinned_calls:
            self._pinned_hold_until = now + SEND_RETRY_SECONDS

    def on_silent(self, extra_seconds: float, now: float) -> None:
        """Enter SILENT. Later requests queue behind the ping, so only the pending ones can explain the silence.

        The allowance doubles for a call that has been interrupted before, so that any transfer finishes in the end.
        """
        factor = 2 ** max((call.reconnects for call in self.calls()), default=0)
        self.state = LinkState.SILENT
        self._silent_since = self._moved_at if self._moved_at > self._quiet_since else now
        transfer_ends_at = max(self._silent_since + factor * self._transfer_seconds(), now + SEND_RETRY_SECONDS)
        self.reconnect_at = transfer_ends_at + extra_seconds

    def on_lost(self, holds_calls: bool, now: float) -> None:
        """Skip the link for a while, because it is down or silent."""
        self.dead_until = now + DEAD_SECONDS
        self.holds_calls = holds_calls

    def on_credentials_rejected(self, now: float) -> None:
        """Keep the socket. It repeats the handshake by itself, and a new one would restart `rejected_seconds`."""
        self.reconnect_at = max(self.reconnect_at, now + MAX_REJECTION_GAP_SECONDS)
        self.leaderless_until = inf

    def on_leaderless(self, until: float, obstacle: Obstacle, now: float) -> None:
        self.leaderless_until = until
        self._obstacle, self._obstacle_at = obstacle, now

    def on_leader_found(self) -> None:
        """Record that a search has succeeded, through any link."""
        self.leaderless_until = inf
        self.reconnects = 0

    def on_reconnect(self) -> None:
        """Enter RECONNECTING, and forget what concerns the previous connection."""
        self.state = LinkState.RECONNECTING
        self.holds_calls = False
        self.last_error = ""
        self.reconnect_at = self.leaderless_until = inf
        self.reconnects += 1

    def reconnect_later(self, at: float) -> None:
        self.reconnect_at = at

    def on_chosen(self) -> None:
        """Allow a send at once, because a new target is tried even if its last send failed."""
        self.send_failed_at = None

    def on_cluster_replaced(self) -> None:
        self.dead_until = 0.0

    def on_frontend_restart(self, frontend_id: int) -> None:
        self.frontend_id = frontend_id

    # ---- pings ---------------------------------------------------------------------------------------------------

    def request_ping(self) -> None:
        self.ping_due = True

    def on_ping_sent(self, request_id: int, now: float) -> None:
        """Time this ping, unless an earlier one may still get its response."""
        self.ping_due = False
        if self.timed_ping_id <= self.reached_id:
            self.timed_ping_id, self._timed_ping_at = request_id, now

    def on_timed_ping_response(self, now: float) -> None:
        self._patience.on_delay(self._delay_since(self._timed_ping_at, now), now)

    def begin_waiting(self, now: float) -> None:
        """Restart the silence timer, so that time without pending requests does not count."""
        self._quiet_since = now
        self.ping_sent_at = None
        self.ping_due = False

    def silence_ends_at(self) -> float:
        """Return when `ignores_ping` is due."""
        if self.ping_sent_at is not None:
            return self._check_at
        return self.expects_frame_at() + self.patience_seconds

    def expects_frame_at(self) -> float:
        """Return by when a node that is not busy ends the current silence."""
        is_polling = not self.pending or self.holds_calls
        return self._quiet_since + (PING_WATCHED_AFTER_SECONDS if is_polling else PING_AFTER_SECONDS)

    def ignores_ping(self, now: float) -> bool:
        """Return whether a ping has timed out. Schedule a ping if one is due."""
        if now < self.silence_ends_at():
            return False
        if self.ping_sent_at is None:
            self.ping_sent_at, self.ping_due = now, True
            self._check_at = now + SILENT_AFTER_PING_SECONDS + self.round_trip_seconds + self.patience_seconds
        elif self.is_moving(now):
            self.ping_due = True  # the bytes may be the handshake of a new connection, which has lost the first ping
            self._check_at = now + PING_WATCHED_AFTER_SECONDS
        else:
            self._check_at = self.ping_sent_at + self.progress().timeout_seconds
        return now >= self._check_at

    def prolong_silence(self, seconds: float, now: float) -> bool:
        """Keep waiting for a frame, unless the link has been SILENT for `seconds`. Return whether it does."""
        self._check_at = min(now + SILENT_AFTER_PING_SECONDS, self._silent_since + seconds)
        return now < self._check_at

    def on_canceled(self, call: Call) -> None:
        """Count this as a timeout, as in `asyncio.wait_for`, if the call has waited for longer than a ping."""
        # The only long poll with `body_at` is a wait for jobs, which would take a hint from another worker.
        kind = call.request.kind
        must_end = kind is RequestKind.FEED or (kind is RequestKind.WATCH and call.request.body_at is not None)
        if must_end and call.request_id in self.watches and self.state is _CONNECTED:
            self.unwanted_ids.add(call.request_id)
        if self.heard_at >= call.sent_at + PING_AFTER_SECONDS:
            self.on_timed_out(call)

    def on_keepalive(self, now: float) -> bool:
        """Return whether this empty frame can replace a ping. It does not show that requests reach the node."""
        self._keepalive_at = now
        oldest = next(iter(self.watches.values()), None)
        return self.is_calm and oldest is not None and now < oldest.sent_at + WATCH_SECONDS

    def is_moving(self, now: float) -> bool:
        """Return whether TCP is transferring a part of a frame, with no longer pauses than lost packets cause."""
        progress = self.progress()
        moved_at = now - progress.idle_seconds
        frame_at = self._quiet_since if progress.is_backlogged else max(self._quiet_since, self._keepalive_at)
        if moved_at > frame_at + PING_AFTER_SECONDS:  # earlier bytes may belong to the last frame
            self._moved_at = max(self._moved_at, moved_at)
        pause_seconds = max(TRANSFER_SECONDS, 2 * progress.timeout_seconds)
        return moved_at > -inf and self._moved_at > max(self._quiet_since, now - pause_seconds)

    # ---- health --------------------------------------------------------------------------------------------------

    @property
    def connected(self) -> bool:
        """Whether the link has left NEW. Its connection may be silent or closed by now."""
        return self.state is not LinkState.NEW

    @property
    def is_calm(self) -> bool:
        """Whether the link works, and awaits no response except those to its watches."""
        return not self.pending and self.ping_sent_at is None and self.state is _CONNECTED

    @property
    def patience_seconds(self) -> float:
        """What the node's recent delays add to each timer. It is constant during a silence."""
        return self._patience.seconds_at(self._quiet_since)

    @property
    def handshake_seconds(self) -> float:
        """What the distance adds to the time for a new connection."""
        return HANDSHAKE_ROUND_TRIPS * self.round_trip_seconds

    @property
    def is_rejecting(self) -> bool:
        return bool(self.last_error) and classify(self.last_error) is Reason.CREDENTIALS_REJECTED

    def describe_failure(self, is_reachable: bool, has_heard_any: bool) -> str:
        """Return why there is no response, as a phrase to print after the endpoint."""
        if self._malformed:
            return f"sent a malformed frame ({self._malformed}): {CHECK_ADDRESS}"
        if not is_reachable:
            return self.last_error or "cannot be reached"
        return "does not respond" if has_heard_any else f"does not respond: {CHECK_ADDRESS}"

    def stays_leaderless(self, now: float) -> bool:
        """Return whether the node has had no leader for this client for so long that another connection is better.

        A pending call may yet succeed, but a busy client always has one. So another rejection settles the matter,
        unless the node is merely busy and works on a call, which a new connection would send again.
        """
        if now < self.leaderless_until:
            return False
        until = self.leaderless_until + (self.handshake_seconds if self._obstacle is Obstacle.OTHER_NODE else 0.0)
        if not self.pending:
            return now >= until
        held = (call for call in self.pending.values() if call.needs_leader and not call.is_in_transit)
        return self._obstacle_at >= until and not (self._obstacle is Obstacle.BUSY and any(held))

    def may_be_transferring(self, now: float) -> bool:
        """Return whether a large message on a slow link could still explain the silence."""
        return self.holds_calls and (now - self._silent_since < self._transfer_seconds() or self.is_moving(now))

    def is_busy(self, now: float) -> bool:
        """Return whether the link works, and is carrying something that would take long to send again."""
        is_uploading = self.is_long and any(call.size_bytes > SMALL_BYTES for call in self.pending.values())
        return self.is_moving(now) or (is_uploading and self.state is _CONNECTED)

    @property
    def is_long(self) -> bool:
        """Whether every request causes a ping. Such a link may well be slow too."""
        return self.round_trip_seconds > PING_AFTER_SECONDS

    def _transfer_seconds(self) -> float:
        rate = REPEATED_BYTES_A_SECOND / (2 if self.is_long else 1)  # a proxy may have taken whole requests
        return TRANSFER_SECONDS + sum(call.size_bytes for call in self.pending.values()) / rate

    def is_dead(self, now: float) -> bool:
        """Return whether the link failed recently and should be skipped."""
        return now < self.dead_until

    def may_send(self, now: float) -> bool:
        """Return whether the backoff after the last failed send has elapsed."""
        return self.send_failed_at is None or now >= self.may_send_at()

    def may_send_at(self) -> float:
        return 0.0 if self.send_failed_at is None else self.send_failed_at + SEND_RETRY_SECONDS

    def may_send_pinned_at(self) -> float:
        return max(self.may_send_at(), self._pinned_hold_until)
