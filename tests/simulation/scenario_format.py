"""Formatting for scenario transcripts: one line per message or event, with log positions as index/term."""

from collections.abc import Sequence
from typing import Any

from tests.unit.raft.cluster_harness import Node, Packet
from tests.unit.raft.model_disk import CompactLog, LogRead, ModelDisk
from zraft.actors.consensus.status import role_of
from zraft.bus import notation
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Removed,
    RequestVote,
    TimeoutNow,
    VoteResponse,
)
from zraft.raft import Membership, RaftRole, Write
from zraft.raft.progress import Progress, ProgressState

HEARTBEATS = (Heartbeat, HeartbeatResponse)
KINDS = {
    kind.__name__: kind
    for kind in (
        RequestVote, VoteResponse, AppendEntries, AppendResponse, Heartbeat, HeartbeatResponse, TimeoutNow,
        InstallSnapshot, InstallSnapshotResponse, Removed,
    )
}  # fmt: skip


def content_of(index: int, entry: Entry) -> str:
    """Unlike a trace, a scenario shows what an entry holds. Entries created by `given` show nothing."""
    if entry.kind == EntryKind.NOOP:
        return "no-op"
    if entry.kind == EntryKind.CONFIG:
        return "members" if index == 1 else f"members {Membership.decode(entry.data).describe()}"
    text = entry.data.decode()
    return "" if text == f"{index}:{entry.term}" else f"'{text}'"


def format_entries(first: int, entries: Sequence[Entry]) -> str:
    return notation.format_entries(first, entries, content_of)


def format_message(message: Any) -> str:
    return f"{type(message).__name__} {notation.format_fields(message, content_of)}"


def format_packet(packet: Packet) -> str:
    """Return a message with sender and receiver."""
    return f"{packet.sender} -> {packet.receiver}  {format_message(packet.message)}"


def is_shown(item: Write | LogRead | CompactLog) -> bool:
    """Return whether to show the item: a write without term, vote or entries only delays replies."""
    return not isinstance(item, Write) or bool(item.hard_state or item.runs or item.reset)


def format_write(item: Write | LogRead | CompactLog) -> str:
    """Format a disk operation: a write, a read or a compaction."""
    if isinstance(item, LogRead):
        return f"read entries from {item.first} on for {item.reader or 'the state machine'}"
    if isinstance(item, CompactLog):
        return f"compact the log up to {item.through}"
    parts = []
    if item.hard_state:
        term, vote = item.hard_state
        parts.append(f"term {term}, {f'vote for {vote}' if vote else 'no vote'}")
    if item.reset:
        parts.append("the log begins after {}/{}".format(*item.reset))
    parts += [format_entries(first, entries) for first, entries in item.runs]
    return "; ".join(parts) or "only replies"


def format_status(node: Node) -> str:
    """Format a node's role, its term, and its last, durable, commit and applied indexes."""
    raft = node.raft
    if not node.running:
        return f"{node.id}  stopped"
    role = raft.role.value
    if raft.role is RaftRole.FOLLOWER:
        role = f"follows {raft.leader_id or 'nobody'}"
    log = f"log {raft.log.last_index}/{raft.log.last_term}, durable {raft.log.durable_index}"
    text = f"{node.id}  {role}, term {raft.current_term}, {log}, commit {raft.commit_index}"
    return f"{text}, applied {raft.applying.applied_index}{format_snapshots(node.disk)}"


def format_members(node: Node) -> str:
    """Format a node's role, its active configuration and that configuration's index."""
    raft = node.raft
    committed = "" if raft.config_index <= raft.commit_index else ", not committed as far as it knows"
    return f"{node.id}  {role_of(raft)}; by entry {raft.config_index}{committed}: {raft.membership.describe()}"


def format_snapshots(disk: ModelDisk) -> str:
    """Return the snapshots on disk, and the index after which the log there begins."""
    if not disk.snapshots:
        return ""
    names = ", ".join(f"{snapshot.index}/{snapshot.term}" for snapshot in disk.snapshots)
    return f", snapshots {names}, log on disk after {disk.base[0]}"


def format_progress(peer: str, progress: Progress) -> str:
    """Return what a leader knows about a follower."""
    text = f"{peer}  {progress.state.value}, match {progress.match_index}, next {progress.next_index}"
    if progress.state is ProgressState.PROBE:
        return text + (", a probe is in flight" if progress.window else "")
    if progress.state is ProgressState.SNAPSHOT:
        return (
            f"{text}, of {progress.snapshot_index} it has {progress.snapshot_acked} of {progress.snapshot_size} bytes"
        )
    return f"{text}, {len(progress.window)} in flight{'' if progress.may_send() else ': window full'}"
