"""A model of a node's log_writer, snapshot_writer and disk. Queued operations are durable once completed."""

import json
from collections import deque
from typing import NamedTuple

from zraft.messages import Entry, EntryKind, InstallSnapshot
from zraft.raft import Membership, SavedSnapshot, Write
from zraft.raft.log import RaftLog

LOCAL, RECEIVED = "local", "received"


class LogRead(NamedTuple):
    """A request for entries that are only on disk. `reader` is as in `Output.log_reads`."""

    reader: str
    first: int
    max_bytes: int


class CompactLog(NamedTuple):
    """A request to discard the entries up to `through`."""

    through: int


class Snapshot(NamedTuple):
    """The state machine of these tests is the list of all entries that it has applied."""

    index: int
    term: int
    config: bytes
    state: tuple[Entry, ...]

    @classmethod
    def of(cls, state):
        """Create a snapshot of the applied entries."""
        config = [entry.data for entry in state if entry.kind == EntryKind.CONFIG][-1]
        return cls(len(state), state[-1].term, config, tuple(state))

    def encode(self):
        """Encode deterministically as the contents of a file."""
        entries = [[term, time_ms, int(kind), data.hex()] for term, time_ms, kind, data in self.state]
        return json.dumps([self.index, self.term, self.config.hex(), entries]).encode()

    @classmethod
    def decode(cls, data):
        """Decode a file. Raises ValueError if it is incomplete."""
        index, term, config, entries = json.loads(data)
        state = tuple(Entry(term, ms, EntryKind(kind), bytes.fromhex(text)) for term, ms, kind, text in entries)
        return cls(index, term, bytes.fromhex(config), state)


class SaveSnapshot(NamedTuple):
    """applier -> snapshot_writer: save a complete local snapshot."""

    snapshot: Snapshot


class StoreChunk(NamedTuple):
    """consensus -> snapshot_writer: store a chunk from the leader."""

    leader: str
    piece: InstallSnapshot


class ReadChunk(NamedTuple):
    """consensus -> snapshot_writer: read a chunk for a follower."""

    peer: str
    index: int
    offset: int
    max_bytes: int


class Gone(NamedTuple):
    """The placeholder for a compacted entry."""


GONE = Gone()


class ModelDisk:
    """A node's durable state and pending disk operations.

    `entries` starts at index 1 and holds GONE up to `base`. `snapshots` has the two newest complete snapshots, oldest
    first. The log is compacted in multiples of `segment` entries.
    """

    def __init__(self):
        self.hard_state = None
        self.entries = []
        self.base = (0, 0)
        self.segment = 1
        self.queue = deque()
        self.snapshots = []
        self.files = deque()
        self.unfinished = (0, 0, b"")  # (index, term, data so far) of the snapshot being received
        self.stalled = False

    # --- the log

    def write(self, write, parts=None):
        """Persist a write, or only its first `parts` parts to simulate a torn write."""
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        if write.reset is not None and parts != 0:
            assert self.snapshots and write.reset[0] <= self.snapshots[-1].index, f"no snapshot for {write.reset}"
            self.begin_after(*write.reset)
            self.entries = self.entries[: write.reset[0]]
        if write.reset is not None and parts:
            parts -= 1
        for first, entries in write.runs[:parts]:
            assert self.base[0] < first <= len(self.entries) + 1, f"gap on disk: {first} after {len(self.entries)}"
            assert len({entry.term for entry in entries}) == 1, "one term a run"
            self.entries[first - 1 :] = entries

    def begin_after(self, index, term):
        """Discard the entries up to `index`."""
        self.base = (index, term)
        self.entries[:index] = [GONE] * index

    def compact(self, through):
        """Discard whole segments. Their last entry becomes the base."""
        through -= through % self.segment
        if through > self.base[0]:
            self.begin_after(through, self.entries[through - 1].term)

    def read(self, first):
        """Read up to three entries, regardless of their terms."""
        assert first > self.base[0], f"entry {first} is asked for, the log on disk begins after {self.base[0]}"
        return self.entries[first - 1 : first + 2]

    def log(self, tail=None):
        """Return the recovered log, with its last `tail` entries in memory (at least one; default: all)."""
        base = self.base[0]
        runs = []
        for index, entry in enumerate(self.entries[base:], base + 1):
            if not runs or runs[-1][1] != entry.term:
                runs.append((index, entry.term))
        count = len(self.entries)
        kept = count - base if tail is None else min(count - base, max(1, tail))
        return RaftLog(runs, count, self.entries[count - kept :], self.base)

    def configs(self):
        """(index, members) of the CONFIG entries in the log."""
        entries = enumerate(self.entries[self.base[0] :], self.base[0] + 1)
        found = [(index, entry.data) for index, entry in entries if entry.kind == EntryKind.CONFIG]
        return tuple((index, Membership.decode(data)) for index, data in found)

    def holds(self, index):
        """Return the entry at `index` from a snapshot or the log, or None."""
        for snapshot in self.snapshots:
            if index <= snapshot.index:
                return snapshot.state[index - 1]
        return self.entries[index - 1] if self.base[0] < index <= len(self.entries) else None

    # --- snapshots

    def saved(self):
        """Describe the newest snapshot."""
        if not self.snapshots:
            return SavedSnapshot()
        newest = self.snapshots[-1]
        older_index = self.snapshots[0].index if len(self.snapshots) > 1 else 0
        return SavedSnapshot(newest.index, newest.term, newest.config, len(newest.encode()), older_index)

    def save(self, snapshot):
        """Persist a snapshot if it is the newest so far, and keep the two newest."""
        if self.snapshots and snapshot.index <= self.snapshots[-1].index:
            return False
        self.snapshots = [*self.snapshots[-1:], snapshot]
        return True

    def store(self, piece):
        """Store a chunk if it is next in order. Return the bytes received, or None if complete or not needed."""
        _, index, term, offset, size, data = piece
        if self.snapshots and index <= self.snapshots[-1].index:
            return None
        if self.unfinished[:2] != (index, term):
            if offset:
                return 0
            self.unfinished = (index, term, b"")
        found = self.unfinished[2]
        if offset == len(found):
            found += data
            self.unfinished = (index, term, found)
            if offset + len(data) == size:
                self.save(Snapshot.decode(found))
                self.unfinished = (0, 0, b"")
                return None
        return len(found)

    def read_chunk(self, index, offset, max_bytes):
        """Return (index, data, size), or (0, b"", 0) if the snapshot does not exist."""
        for snapshot in self.snapshots:
            if snapshot.index == index:
                data = snapshot.encode()
                return index, data[offset : offset + max_bytes], len(data)
        return 0, b"", 0

    # --- crashes

    def lose_queue(self, written=0, torn_parts=0):
        """Crash the log_writer after `written` queued items and `torn_parts` parts of the next."""
        for position, item in enumerate(self.queue):
            if isinstance(item, Write) and position <= written:
                self.write(item, None if position < written else torn_parts)
            elif isinstance(item, CompactLog) and position < written:
                self.compact(item.through)
            if position == written:
                break
        self.queue.clear()

    def lose_files(self, written=0):
        """Crash the snapshot_writer after `written` queued items, discarding any partial snapshot."""
        for item in list(self.files)[:written]:
            if isinstance(item, SaveSnapshot):
                self.save(item.snapshot)
            elif isinstance(item, StoreChunk):
                self.store(item.piece)
        self.files.clear()
        self.unfinished = (0, 0, b"")
