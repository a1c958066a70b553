"""Formatting for scenario transcripts: one line per message or event, with log positions as index/term."""

from collections.abc import Iterator, Sequence
from typing import Any

from tests.unit.raft.cluster_harness import Node, Packet
from tests.unit.raft.model_disk import CompactLog, LogRead, ModelDisk
from zraft.actors.consensus.status import role_of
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
from zraft.raft.read_index import ROUNDS_PER_TERM

HEARTBEATS = (Heartbeat, HeartbeatResponse)
KINDS = {
    kind.__name__: kind
    for kind in (
        RequestVote, VoteResponse, AppendEntries, AppendResponse, Heartbeat, HeartbeatResponse, TimeoutNow,
        InstallSnapshot, InstallSnapshotResponse, Removed,
    )
}  # fmt: skip


def format_entry(index: int, entry: Entry) -> str:
    """Format an entry as index/term and its content. Entries created by `given` show no content."""
    place = f"{index}/{entry.term}"
    if entry.kind == EntryKind.NOOP:
        return f"{place} no-op"
    if entry.kind == EntryKind.CONFIG:
        return f"{place} members" if index == 1 else f"{place} members {Membership.decode(entry.data).describe()}"
    text = entry.data.decode()
    return place if text == f"{index}:{entry.term}" else f"{place} '{text}'"


def format_entries(first: int, entries: Sequence[Entry]) -> str:
    """Format entries, abbreviating runs of more than three in the same term."""
    parts = []
    for start, run in _runs(entries):
        names = [format_entry(first + start + offset, entry) for offset, entry in enumerate(run)]
        parts += names if len(names) <= 3 else [f"{names[0]} .. {names[-1]}"]
    return ", ".join(parts) or "nothing"


def _runs(entries: Sequence[Entry]) -> Iterator[tuple[int, Sequence[Entry]]]:
    start = 0
    for position in range(1, len(entries) + 1):
        if position == len(entries) or entries[position].term != entries[start].term:
            yield start, entries[start:position]
            start = position


def format_message(message: Any) -> str:
    """Return a message between nodes with all its fields."""
    kind = type(message)
    if kind is Removed:
        return f"Removed by entry {message.config_index}"
    text = f"{kind.__name__} term {message.term}"
    if kind in (RequestVote, VoteResponse) and message.pre_vote:
        text = f"{kind.__name__} (pre-vote) term {message.term}"
    if kind is RequestVote:
        transfer = ", asked for by the leader" if message.transfer else ""
        return f"{text}, log ends at {message.last_log_index}/{message.last_log_term}{transfer}"
    if kind is VoteResponse:
        return f"{text}, {'granted' if message.granted else 'refused'}"
    if kind is AppendEntries:
        entries = format_entries(message.prev_log_index + 1, message.entries)
        after = f"after {message.prev_log_index}/{message.prev_log_term}"
        return f"{text}, {after}: {entries}; commit {message.leader_commit}"
    if kind is AppendResponse:
        if message.success:
            return f"{text}, durable up to {message.at_index}"
        if message.conflict_term:
            return (
                f"{text}, refused after {message.at_index}: "
                f"there its term is {message.conflict_term}, which begins at {message.conflict_index}"
            )
        return f"{text}, refused after {message.at_index}: its log ends at {message.conflict_index - 1}"
    if kind is Heartbeat:
        return f"{text}, commit {message.leader_commit}, round {message.round % ROUNDS_PER_TERM}"
    if kind is HeartbeatResponse:
        return f"{text}, round {message.round % ROUNDS_PER_TERM}"
    if kind is InstallSnapshot:
        size = f"bytes {message.offset} to {message.offset + len(message.data)} of {message.size}"
        return f"{text}, of {message.last_included_index}/{message.last_included_term}: {size}"
    if kind is InstallSnapshotResponse:
        return f"{text}, of {message.last_included_index}: has {message.offset} bytes"
    return text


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
