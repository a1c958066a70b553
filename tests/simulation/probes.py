"""Records which limits a run reaches. A limit that no seed reaches is not tested, however small it is.

A probe runs just before a method that enforces limits, and gets the same arguments. It returns whether each of its
limits is reached, and changes nothing.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

from zraft.actors.applier.reads import Reads
from zraft.actors.applier.watch_groups import Group, Result
from zraft.actors.frontend import forwarder
from zraft.actors.frontend.actor import Frontend
from zraft.actors.frontend.pending import Request
from zraft.client.core.calls import outbox as client_outbox
from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.routing.link import Link
from zraft.client.core.watches.streams import Subscription
from zraft.flow import limits
from zraft.flow.admission import UnsentLimit
from zraft.flow.batching import GroupCommit, RenewalGroup
from zraft.flow.costs import Estimate
from zraft.flow.parts import PartSender
from zraft.flow.scheduler import WriteScheduler
from zraft.flow.tunnel import Tunnel
from zraft.flow.windows import ByteWindow, PeerWindow
from zraft.messages import SnapshotRead
from zraft.protocol.kinds import LimitClass
from zraft.raft import Raft
from zraft.sim.limits.shrinking import MODULE_RANGES, RANGES
from zraft.sim.replaced import replaced
from zraft.sim.slot import SimContext
from zraft.statemachine import sessions
from zraft.statemachine.capacity import Capacity
from zraft.statemachine.sessions import Session, Sessions

PROBED = (*RANGES, "SHARE_OF_FREE", "CREDIT_MESSAGES", "MAX_TAIL_BYTES", *MODULE_RANGES, "MIN_RESULT_CACHE_BYTES")

Reached = dict[str, bool]
Probe = Callable[..., Reached]

_PROBES: list[tuple[Any, str, Probe]] = []
_PENDING_LIMITS = {LimitClass.DATA: "MAX_PENDING", LimitClass.WATCH: "MAX_WATCHES", LimitClass.CONTROL: "MAX_CONTROL"}


def recording_limits(reached: set[str]) -> AbstractContextManager[None]:
    """Add the name of each limit that is reached during the block to `reached`."""

    def probed(method: Callable[..., Any], probe: Probe) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            for name, is_reached in probe(*arguments).items():
                if is_reached:
                    reached.add(name)
            return method(*arguments)

        return call

    return replaced(*((owner, name, probed(vars(owner)[name], probe)) for owner, name, probe in _PROBES))


def _before(owner: Any, method: str) -> Callable[[Probe], None]:
    return lambda probe: _PROBES.append((owner, method, probe))


# --- the client


@_before(RequestOutbox, "pack")
def _calls(outbox: RequestOutbox, *_: Any) -> Reached:
    return {"MAX_IN_FLIGHT": outbox.session is not None and not outbox.session.room()}


@_before(RequestOutbox, "pack_renewals")
def _renewals(outbox: RequestOutbox, link: Link, *_: Any) -> Reached:
    return {
        "RENEWAL_RESERVE": len(link.pending) + len(outbox.renewals) >= limits.MAX_IN_FLIGHT + limits.RENEWAL_RESERVE
    }


@_before(client_outbox, "_end_of_batch")
def _batches(calls: Sequence[Call], begin: int) -> Reached:
    writes = [call for call in calls[begin:] if call.session is not None]
    return {
        "MAX_CALLS_PER_FRAME": len(calls) >= client_outbox.MAX_CALLS_PER_FRAME,
        "MAX_BATCH_COMMANDS": len(writes) > vars(client_outbox)["MAX_BATCH_COMMANDS"],
        "MAX_BATCH_BYTES": len(writes) > 1 and sum(call.size_bytes for call in writes) > client_outbox.MAX_BATCH_BYTES,
    }


@_before(ByteWindow, "add")
def _large_calls(window: ByteWindow, request_id: int, size_bytes: int) -> Reached:
    in_flight_bytes = size_bytes + sum(size for each, size in window._sizes.items() if each in window._pending)
    return {
        "SMALL_BYTES": size_bytes > limits.SMALL_BYTES,
        "MAX_IN_FLIGHT_BYTES": in_flight_bytes >= limits.MAX_IN_FLIGHT_BYTES,
    }


@_before(Subscription, "end")
def _buffered_changes(subscription: Subscription, *_: Any) -> Reached:
    buffered_bytes = subscription._total_bytes - subscription.read_bytes
    return {"MAX_BUFFERED_WATCH_BYTES": buffered_bytes >= limits.MAX_BUFFERED_WATCH_BYTES}


# --- the frontend


@_before(Tunnel, "_has_room")
def _packets(tunnel: Tunnel, window_bytes: int) -> Reached:
    is_full = sum(map(len, tunnel._in_flight)) >= window_bytes
    return {
        "MAX_TUNNEL_PACKETS": len(tunnel._in_flight) >= limits.MAX_TUNNEL_PACKETS,
        "MIN_TUNNEL_WINDOW": is_full and window_bytes == limits.MIN_TUNNEL_WINDOW,
        "MAX_TUNNEL_WINDOW": is_full and window_bytes == limits.MAX_TUNNEL_WINDOW,
    }


@_before(Tunnel, "_take_items")
def _items(tunnel: Tunnel, room_bytes: int) -> Reached:
    items = sum(map(len, tunnel._queues.values()))
    return {"MAX_TUNNEL_ITEMS": items > limits.MAX_TUNNEL_ITEMS and tunnel.total_queued_bytes < room_bytes}


@_before(UnsentLimit, "has_room")
def _unsent(limit: UnsentLimit, size: int, own_bytes: int, total_bytes: int) -> Reached:
    if own_bytes + size <= limits.SMALL_QUEUE_BYTES:
        return {}
    is_connection_full = own_bytes >= limit.per_connection
    is_node_full = not is_connection_full and own_bytes >= limit.total - total_bytes
    if limit is forwarder._QUEUE_LIMIT:
        return {"MAX_FORWARDING_PER_CONNECTION": is_connection_full, "MAX_FORWARDING_BYTES": is_node_full}
    return {
        "SMALL_QUEUE_BYTES": True,
        "MAX_UNSENT_PER_CONNECTION": is_connection_full,
        "MIN_UNSENT_BYTES": is_node_full,
    }


@_before(Frontend, "admit")
def _admission(frontend: Frontend, request: Request) -> Reached:
    if len(request.body) > limits.MAX_REQUEST_BYTES:
        return {"MAX_REQUEST_BYTES": True}
    limit = frontend.pending.limits.get(request.kind.limit)
    if limit is None or limit.has_room(request.connection, request.size_bytes):
        return {}
    name = _PENDING_LIMITS[request.kind.limit]
    if limit.has_room(request.connection, 0):
        return {f"{name}_BYTES": True}
    return {name: True, "SHARE_OF_FREE": limit.count < limit._max_count}


@_before(Frontend, "on_snapshot_read")
def _backup(frontend: Frontend, sender: str, message: SnapshotRead) -> Reached:
    return {"BACKUP_CHUNK_BYTES": len(message.data) == limits.BACKUP_CHUNK_BYTES}


@_before(WriteScheduler, "remove_sent_before")
def _overdue(writes: WriteScheduler, time_ms: int) -> Reached:
    return {"OVERDUE_MS": any(command.sent_ms < time_ms for command in writes._sent.values())}


@_before(WriteScheduler, "add")
def _writes(writes: WriteScheduler, connection: bytes, token: int, estimate: Estimate, now_ms: int) -> Reached:
    lane = writes._lanes.get((connection, estimate.is_renewal))
    cost = estimate.cost + (lane.cost if lane else 0)
    has_queue = bool(writes.queued)
    return {
        "LIGHT_COST": not estimate.is_renewal and cost > limits.LIGHT_COST,
        "LIGHT_RENEWAL_COST": estimate.is_renewal and cost > limits.LIGHT_RENEWAL_COST,
        "MIN_WRITE_WINDOW": has_queue and writes.window.size == limits.MIN_WRITE_WINDOW,
        "MAX_WRITE_WINDOW": has_queue and writes.window.size == limits.MAX_WRITE_WINDOW,
        "MAX_WRITE_QUEUING_MS": writes.window._shrunk_ms > 0,
        "MAX_FIRST_COST": has_queue and lane is None and cost > limits.MAX_FIRST_COST,
        "WRITE_QUANTUM": any(spent >= limits.WRITE_QUANTUM for spent in writes._fair_queue._spent.values()),
    }


@_before(GroupCommit, "hold")
def _groups(group: GroupCommit, waiting: int, in_progress: int, now_ms: int) -> Reached:
    return {
        "MIN_IN_PROGRESS": in_progress >= limits.MIN_IN_PROGRESS,
        "FULL_GROUP": limits.FULL_GROUP <= waiting < in_progress,
        "MAX_GROUP_DELAY_MS": group.due_ms is not None and now_ms >= group.due_ms,
    }


@_before(RenewalGroup, "add")
def _urgent_renewals(group: RenewalGroup, connection: bytes, now_ms: int) -> Reached:
    last_ms = group._recent.get(connection)
    return {
        "NEW_LEADER_MS": group._allowed_from_ms is not None and now_ms < group._allowed_from_ms,
        "RECENT_RENEWAL_MS": last_ms is not None and now_ms < last_ms + limits.RECENT_RENEWAL_MS,
    }


@_before(RenewalGroup, "should_wait")
def _held_renewals(group: RenewalGroup, waiting: int, now_ms: int) -> Reached:
    is_due = group._allowed_from_ms is not None and now_ms >= group.due_ms > group._allowed_from_ms
    return {"MIN_RENEWERS": group.count > 0, "MAX_RENEWAL_DELAY_MS": waiting == group.count and is_due}


# --- the bus, the log and replication


@_before(SimContext, "has_credit")
def _credit(context: SimContext, to: str) -> Reached:
    return {"CREDIT_MESSAGES": len(context._slots[to].mailbox.get(context.name, ())) >= limits.CREDIT_MESSAGES}


@_before(Raft, "take_output")
def _entries(raft: Raft, *_: Any) -> Reached:
    return {
        "MAX_TAIL_BYTES": raft.log.tail_bytes > limits.MAX_TAIL_BYTES,
        "MAX_APPLYING_RUNS": len(raft.applying._runs) >= limits.MAX_APPLYING_RUNS,
    }


@_before(Raft, "on_applier_restarted")
def _replay(raft: Raft, applied: int, *_: Any) -> Reached:
    return {"LONG_REPLAY_ENTRIES": raft.leader is not None and raft.commit_index - applied > limits.LONG_REPLAY_ENTRIES}


@_before(PeerWindow, "has_room")
def _peer_messages(window: PeerWindow, min_bytes: int = 0) -> Reached:
    is_full = window.in_flight_bytes >= min_bytes and 2 * window.in_flight_bytes > window.size_bytes
    return {
        "MAX_PEER_MESSAGES": len(window) >= limits.MAX_PEER_MESSAGES,
        "MIN_PEER_ENTRY_BYTES": is_full and 2 * min_bytes > window.size_bytes,
        "MIN_PEER_WINDOW": is_full and window.size_bytes == limits.MIN_PEER_WINDOW,
        "INITIAL_PEER_WINDOW": is_full and window.size_bytes == limits.INITIAL_PEER_WINDOW,
        "MAX_PEER_WINDOW": is_full and window.size_bytes == limits.MAX_PEER_WINDOW,
        "MAX_PEER_QUEUING_MS": window._narrowed_ms >= 0,
    }


@_before(PartSender, "acknowledged")
def _parts(sender: PartSender, *_: Any) -> Reached:
    return {"LARGE_MESSAGE_BYTES": not sender.is_done, "MIN_PART_WINDOW": bool(sender._waiting)}


# --- the applier


@_before(Reads, "_start_queued")
def _long_reads(reads: Reads, *_: Any) -> Reached:
    return {"MAX_LONG_READS": bool(reads._queued) and len(reads._running) >= limits.MAX_LONG_READS}


@_before(Group, "publish")
def _streams(group: Group, result: Result, may_continue: bool, timeout_ms: int = -1) -> Reached:
    streams = group.members.values() if group.are_streams else ()
    return {
        "STREAM_RESPONSES": any(each.left_responses <= 1 for each in streams),
        "STREAM_BYTES": any(each.left_bytes <= len(result.body) for each in streams),
        "FEED_MS": any(0 < each.until_ms <= timeout_ms for each in streams),
    }


# --- the state machine


@_before(Capacity, "change")
def _changes(budget: Capacity, size_bytes: int) -> Reached:
    return {"MAX_CHANGED_KEYS": budget.changed_keys < 1, "MAX_CHANGED_BYTES": budget.changed_bytes < size_bytes}


@_before(Capacity, "delete")
def _deletes(budget: Capacity, keys: int) -> Reached:
    return {"MAX_DELETED_KEYS": budget.deleted_keys < keys}


@_before(Capacity, "look_up")
def _scans(budget: Capacity, keys: int) -> Reached:
    return {"MAX_SCANNED_KEYS": budget.lookups < keys}


@_before(Capacity, "respond")
def _results(budget: Capacity, size_bytes: int) -> Reached:
    return {"MAX_RESPONSE_BYTES": budget.response_bytes < size_bytes}


@_before(Session, "cached_bytes")
def _cached_results(session: Session, acknowledged: int) -> Reached:
    size_bytes = sum(len(result) for number, result in session.results.items() if number > acknowledged)
    return {"MAX_CACHED_BYTES": size_bytes > vars(sessions)["MAX_CACHED_BYTES"]}


@_before(Sessions, "close")
def _ended_sessions(table: Sessions, session_id: int) -> Reached:
    return {
        "MAX_SESSIONS": len(table) >= vars(sessions)["MAX_SESSIONS"],
        "MIN_RESULT_CACHE_BYTES": table.cached_bytes > table.max_cached_bytes > 0,
    }


@_before(Sessions, "find")
def _expired_sessions(table: Sessions, session_id: int, now_ms: int) -> Reached:
    timeout_ms = vars(sessions)["SESSION_TIMEOUT_MS"]
    return {"SESSION_TIMEOUT_MS": any(each.last_used_ms + timeout_ms <= now_ms for each in table._by_use.values())}
