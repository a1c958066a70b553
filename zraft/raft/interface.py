"""What `Raft` is given when it begins, and what it wants done: the data that pass between it and its caller."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple

from zraft.enums import direct_members
from zraft.levels import HIGHEST_LEVEL
from zraft.messages import Entry, InstallSnapshot
from zraft.raft.log import RaftLog
from zraft.raft.membership import Membership


@direct_members
class Role(Enum):
    """What a node is at present (paper, figure 4). A PRE_CANDIDATE asks whether it could win before it raises the term
    (dissertation 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Settings(NamedTuple):
    """How a node is configured. All nodes of a cluster have the same times."""

    election_timeout_ms: tuple[int, int] = (150, 300)  # the least and the most of the randomized timeout
    heartbeat_ms: int = 50  # how often a leader sends heartbeats
    snapshot_keep: int = 5_000  # how many entries before a snapshot stay in the log, for followers that lag
    level: int = HIGHEST_LEVEL  # the highest feature level that this node knows
    bootstrap_level: int = HIGHEST_LEVEL  # the highest that a new cluster starts at; lower to simulate upgraded ones

    @property
    def disk_stall_ms(self) -> int:
        """A leader whose disk completes no write for so long gives leadership up (no-leader-without-disk)."""
        return 5 * self.election_timeout_ms[1]

    @property
    def longest_tick_ms(self) -> int:
        """The longest time between two ticks of a leader that runs. If more passes, its process did not run."""
        return self.heartbeat_ms + self.heartbeat_ms // 2

    @property
    def long_away_ms(self) -> int:
        """The log is not kept for a follower that was not heard from for so long: it was not merely restarted."""
        return 10 * self.election_timeout_ms[1]


class SavedSnapshot(NamedTuple):
    """A snapshot that is whole and durable on this node's disk."""

    index: int = 0  # type: ignore[assignment]  # the last entry that it covers; 0: there is no snapshot
    term: int = 0  # the term of that entry
    config: bytes = b""  # the members at that entry, as in a CONFIG entry
    size: int = 0  # in bytes
    older_index: int = 0  # of the snapshot before it, which is kept in case this one is found damaged


class Durable(NamedTuple):
    """What a node finds on its disk when it starts."""

    term: int
    voted_for: str | None
    log: RaftLog
    fresh: bool  # whether the disk has never held a term or a vote (wiped-disk-does-not-vote)
    applied: int | None = 0  # what the state machine of this process has applied already; None: it has not said yet
    snapshot: SavedSnapshot = SavedSnapshot()  # the newest one
    configs: tuple[tuple[int, Membership], ...] = ()  # (index, members) of CONFIG entries before the log's tail
    store_id: int = 0  # the random id of the data directory; 0: it has none


class Write(NamedTuple):
    """What is to become durable as one unit. Writes are carried out in the order of `sequence`."""

    sequence: int
    hard_state: tuple[int, str | None] | None  # the term and the vote, if they changed
    runs: list[tuple[int, tuple[Entry, ...]]]  # (first index, entries of one term); they replace what is there
    replies: list[tuple[str, Any]]  # (peer, message) to send when this write and all before it are durable
    reset: tuple[int, int] | None = None  # (index, term) after which the log begins anew, before the runs are added
    level: int = 1  # the feature level after this write


@dataclass(slots=True)
class Output:
    """What a node wants done after a batch of inputs. `raft` says in which order."""

    write: Write | None = None
    messages: list[tuple[str, Any]] = field(default_factory=list)  # (peer, message) to send at once
    apply: list[tuple[int, tuple[Entry, ...]]] = field(default_factory=list)  # (first index, committed entries)
    reads_ready: list[tuple[int, int, list[Any]]] = field(default_factory=list)  # (index, log time, contexts)
    reads_refused: list[Any] = field(default_factory=list)  # the contexts of reads that this node cannot answer
    log_reads: list[tuple[str, int, int]] = field(default_factory=list)  # (peer or "" for the applier, first, bytes)
    snapshot_reads: list[tuple[str, int, int, int]] = field(default_factory=list)  # (peer, index, offset, bytes)
    snapshot_pieces: list[tuple[str, InstallSnapshot]] = field(default_factory=list)  # (leader, piece) to store
    restore: int = 0  # the index of the snapshot that the state machine must load; 0: none
    compact: int = 0  # the last entry that the disk may remove from the log; 0: none
    notes: list[str] = field(default_factory=list)  # lines for the log file

    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        return not (
            self.messages or self.apply or self.write or self.reads_ready or self.notes or self.reads_refused
            or self.log_reads or self.snapshot_reads or self.snapshot_pieces or self.restore or self.compact
        )  # fmt: skip


NOTHING = Output()
"""The output after a batch that changed nothing, as most do."""
