"""A follower's handlers for messages from its leader (paper 5.3, 7).

`Raft.step` has already checked that the sender leads the current term, and has made this node its follower.
"""

from __future__ import annotations

from collections.abc import Sequence

from zraft.errors import impossible
from zraft.flow import limits
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
)
from zraft.raft.identity import on_log_lost
from zraft.raft.membership import Membership
from zraft.raft.node import RaftState


def on_append_entries(node: RaftState, leader: str, message: AppendEntries) -> None:
    """Check log consistency, append the entries and respond (figure 2, AppendEntries receiver)."""
    log = node.log
    if message.leader_commit > node.leader_commit:
        node.leader_commit = message.leader_commit
    prev, entries = message.prev_log_index, message.entries
    last_new = prev + len(entries)
    if prev < log.base_index:  # entries covered by a snapshot are committed, so they match the leader's
        entries = entries[log.base_index - prev :]
        prev = min(log.base_index, last_new)
    elif not log.has(prev, message.prev_log_term):
        conflict_index, conflict_term = log.last_index + 1, 0
        if prev <= log.last_index:
            conflict_term = log.term(prev)
            conflict_index = log.first_index_of_run(prev)
        node.send(leader, AppendResponse(node.current_term, False, prev, conflict_term, conflict_index))
        return
    if log.tail_bytes > limits.MAX_TAIL_BYTES or node.must_wait_for_snapshot():
        return  # backpressure from the disk or the state machine: drop the message, and the leader retries
    append(node, prev, entries)
    learn_commit(node, min(message.leader_commit, last_new))
    response = AppendResponse(node.current_term, True, last_new, 0, 0)
    if last_new <= log.durable_index:
        node.send(leader, response)
    else:
        node.send_when_durable(leader, response)


def append(node: RaftState, prev: int, entries: Sequence[Entry]) -> None:
    """Append the entries that the log does not have yet.

    The log is truncated only where terms conflict, so a delayed, shorter message removes nothing
    (truncate-only-on-conflict).
    """
    log = node.log
    for offset, entry in enumerate(entries):
        index = prev + 1 + offset
        if log.has(index, entry.term):
            continue
        if index <= log.last_index:
            truncate(node, index)
        new = entries[offset:]
        log.append(new)
        for position, added in enumerate(new, index):
            if added.kind == EntryKind.CONFIG:
                node.adopt_config(position, Membership.decode(added.data))
        return


def truncate(node: RaftState, first: int) -> None:
    """Remove the entries from `first` on, which conflict with the leader's. None of them can be committed."""
    if first <= node.commit_index:
        raise impossible("a committed entry conflicts with the leader's", index=first, commit=node.commit_index)
    node.note(f"truncating entries {first}..{node.log.last_index}: they conflict with the leader's")
    node.log.truncate(first)
    node.truncate_configs(first)


def learn_commit(node: RaftState, leader_commit: int) -> None:
    """Advance the commit index to the leader's (figure 2, AppendEntries receiver, step 5)."""
    if leader_commit > node.commit_index:
        node.commit_index = min(leader_commit, node.log.last_index)


def on_heartbeat(node: RaftState, leader: str, message: Heartbeat) -> None:
    """Advance the commit index and respond. The leader uses the response for ReadIndex and check-quorum."""
    if message.leader_commit > node.log.last_index:
        on_log_lost(node, leader, message.leader_commit)
    else:
        learn_commit(node, message.leader_commit)
    node.send(leader, HeartbeatResponse(node.current_term, message.round))


def on_install_snapshot(node: RaftState, leader: str, message: InstallSnapshot) -> None:
    """Store a snapshot chunk (figure 13, InstallSnapshot receiver).

    The snapshot is ignored if its last entry is already committed here or in the log (no-snapshot-of-the-past).
    """
    index = message.last_included_index
    node.leader_commit = max(node.leader_commit, index)
    if index > node.commit_index and node.log.has(index, message.last_included_term):
        learn_commit(node, index)
    if index > node.commit_index:
        node.output.snapshot_chunks.append((leader, message))
    else:
        confirm_committed(node, leader)


def confirm_committed(node: RaftState, leader: str) -> None:
    """Acknowledge the entries that are both committed and durable on this node."""
    held = min(node.commit_index, node.log.durable_index)
    node.send(leader, AppendResponse(node.current_term, True, held, 0, 0))
