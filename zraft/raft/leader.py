"""What a node has only while it leads, and the rules for leaders (paper, figure 2)."""

from __future__ import annotations

from collections.abc import Iterable

from zraft.messages import AppendReply, Entry, EntryKind, HeartbeatReply, InstallSnapshotReply, TimeoutNow
from zraft.raft import replication, snapshots
from zraft.raft.membership import Membership
from zraft.raft.node import Node
from zraft.raft.preferred_quorum import PreferredQuorum
from zraft.raft.progress import Progress, ProgressState
from zraft.raft.read_index import ReadIndex

CLOCK_CHECKPOINT_MS = 1_000
"""While there are leases, an idle leader logs its clock this often. Its crash extends them by at most this much, plus
the election."""


class Leader:
    """It is made when a node is elected and dropped when the node steps down, with all that is in it.

    It never changes the node's role. `why_unfit` and `silence` say when the node has to step down."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.log = node.log
        self.began_ms = node.now_ms
        self.term_start_index = self.log.last_index + 1  # The first entry of this leader's own term.
        self.progress: dict[str, Progress] = {}  # What is known of each other member, voters and learners.
        self.set_members(node.membership)
        self.heartbeat_due_ms = node.now_ms  # When the next heartbeat goes to everybody.
        self.read_index = ReadIndex(node.current_term)
        # The log's clock is this node's plus so much. At first it stands still for as long as the last tick may be ago:
        # if it were ahead, leases would end too early.
        self.log_clock_ahead_ms = self.log.last_time_ms - node.now_ms - node.settings.longest_tick_ms
        self.transferee: str | None = None  # The successor that leadership is being transferred to.
        self.transfer_deadline_ms = 0  # When this leader leads on, if the transferee has not taken over.
        # The last of the node's `configs`, once no change has to follow it.
        self.settled_config: tuple[int, Membership] | None = None
        self.outdated_peers: set[str] = set()  # Peers that run too old a version, as was noted.
        # Restored nodes that apply for a vacant seat, as (store id, the entry that has to commit first).
        self.arrivals: dict[str, tuple[int, int]] = {}

    def set_members(self, membership: Membership) -> None:
        """Replicate to the members of a configuration from now on."""
        known, self.progress = self.progress, {}
        for peer in membership.members:
            if peer != self.node.id:
                self.progress[peer] = known.get(peer) or Progress(self.log.last_index, self.node.now_ms)
        self.preferred_quorum = PreferredQuorum(self.node.settings.heartbeat_ms, self.log.last_index)

    @property
    def knows_commit_index(self) -> bool:
        """Whether an entry of this leader's own term has committed. Before that it may not know of the last commits of
        its predecessors, so it serves no read and changes no members (own-commit-first)."""
        return self.node.commit_index >= self.term_start_index

    # --- the log

    @property
    def log_now_ms(self) -> int:
        """The log's clock. It stands still while there is no leader and while the leader does not run, so that sessions
        and leases do not all end after a pause."""
        return max(self.log.last_time_ms, self.node.now_ms + self.log_clock_ahead_ms)

    def append(self, kind: EntryKind, datas: Iterable[bytes], since_tick_ms: int = 0) -> int:
        """Add entries of this term. Returns the index of the first. since_tick_ms: how long ago the last tick was, if
        that matters."""
        first = self.log.last_index + 1
        time_ms = max(self.log_now_ms, self.node.now_ms + self.log_clock_ahead_ms + since_tick_ms)
        term = self.node.current_term
        new = tuple.__new__  # of a NamedTuple, quicker than its own
        self.log.append([new(Entry, (term, time_ms, kind, data)) for data in datas])
        return first

    def replicate(self) -> None:
        """Send each follower what it lacks, batched ones only what the fast quorum has had for a while."""
        last_index, batched = self.log.last_index, self.preferred_quorum.batched
        for peer, progress in self.progress.items():
            wanted_index = self.preferred_quorum.batched_index if peer in batched else last_index
            is_behind = progress.next_index <= wanted_index or progress.state is not ProgressState.REPLICATE
            if is_behind and not self.is_outdated(peer):
                replication.send_missing(self.node, peer, progress)

    def has_heard(self, peer: str) -> bool:
        """Whether a peer has answered since this leader was elected."""
        progress = self.progress.get(peer)
        return progress is not None and (progress.match_index > 0 or progress.last_contact_ms > self.began_ms)

    def is_outdated(self, peer: str) -> bool:
        """Whether a peer does not say that it knows the feature level. It is sent no entries and no snapshot."""
        node, level = self.node, self.node.membership.level
        if level == 1 or node.level_of(peer) >= level:
            return False
        if peer not in self.outdated_peers and self.has_heard(peer):
            self.outdated_peers.add(peer)
            node.note(f"{peer} runs an older version, which does not know feature level {level}: it is sent nothing")
        return True

    def commit(self) -> None:
        """Commit what a majority holds durably, if it is of the current term (commit-own-term)."""
        node = self.node
        match = {node.id: self.log.durable_index}
        for peer, progress in self.progress.items():
            match[peer] = progress.match_index
        if max(match.values()) <= node.commit_index:
            return  # nothing new is durable anywhere
        index = node.membership.quorum_index(match)
        if index > node.commit_index and self.log.term(index) == node.current_term:
            node.commit_index = index

    def on_reply(self, peer: str, reply: AppendReply | HeartbeatReply | InstallSnapshotReply) -> None:
        """A member has answered in this term."""
        node, progress = self.node, self.progress[peer]
        progress.last_contact_ms = node.now_ms
        if isinstance(reply, AppendReply):
            replication.on_append_reply(node, peer, progress, reply)
            self.preferred_quorum.on_answer(peer, progress.match_index)
            if self.transferee:
                self.maybe_send_timeout_now()
        elif isinstance(reply, HeartbeatReply):
            if progress.is_overdue(node.now_ms, node.settings.heartbeat_ms):
                replication.ask_what_arrived(node, peer, progress)
            self.preferred_quorum.on_answer(peer, progress.match_index, reply.round)
            self.read_index.on_acknowledged(peer, reply.round)
            self.finish_read_round()
        elif progress.state is ProgressState.SNAPSHOT and reply.last_included_index == progress.snapshot_index:
            progress.snapshot_taken(reply.offset, node.now_ms)

    # --- reads

    def begin_read_round(self) -> None:
        """Ask whether this node still leads, if reads wait for that and no round is under way."""
        reads, node = self.read_index, self.node
        if not reads.waiting or reads.confirming or not self.knows_commit_index:
            return
        reads.begin_round(node.id, node.commit_index)
        for peer in self.preferred_quorum.asked_for_reads(self.progress, node.now_ms):
            replication.send_heartbeat(node, peer, self.progress[peer], reads.round)
        self.finish_read_round()

    def finish_read_round(self) -> None:
        """Answer the reads that a quorum has confirmed, and begin the next round."""
        reads = self.read_index.take_confirmed(self.node.membership)
        if reads:
            self.node.output.reads_ready.append((self.read_index.index, self.log_now_ms, reads))
            self.begin_read_round()

    # --- time

    def tick(self) -> None:
        """Send the heartbeats that are due, and end a transfer that has taken too long."""
        node = self.node
        if self.transferee and node.now_ms >= self.transfer_deadline_ms:
            node.note(f"{self.transferee} did not take over: leads on")
            self.transferee = None
        if node.now_ms >= self.heartbeat_due_ms:
            self.heartbeat_due_ms = node.now_ms + node.settings.heartbeat_ms
            round_number = self.read_index.begin_heartbeat()
            self.preferred_quorum.on_heartbeat(node.id, node.membership, round_number, self.log.last_index)
            self.send_heartbeats()
            self.maybe_send_timeout_now()
            # Followers may have caught up since the log was kept for them, or may be away for long.
            snapshots.compact(node, self.progress.values(), node.settings.long_away_ms)
        elif self.read_index.confirming and self.preferred_quorum.is_late(node.now_ms):
            self.send_heartbeats()
        # Leases expire by the timestamps of entries, and the next leader continues from the last one.
        lease_ends_ms = node.applying.lease_ends_ms
        due_ms = min(lease_ends_ms, self.log.last_time_ms + CLOCK_CHECKPOINT_MS)
        if lease_ends_ms and self.log_now_ms >= due_ms and not self.transferee:
            if self.log_now_ms >= lease_ends_ms:
                node.applying.lease_ends_ms = 0
            self.append(EntryKind.NOOP, [b""])
        self.preferred_quorum.batched_index = self.log.last_index

    def send_heartbeats(self) -> None:
        """Show everybody that this node leads. If reads are being confirmed, this is their round."""
        self.preferred_quorum.is_asked_alone = False
        for peer, progress in self.progress.items():
            replication.send_heartbeat(self.node, peer, progress, self.read_index.round)

    def shift_deadlines(self, missed_ms: int) -> None:
        """Move every deadline by the time in which this node did not run."""
        self.transfer_deadline_ms += missed_ms
        self.log_clock_ahead_ms -= missed_ms
        for progress in self.progress.values():
            progress.last_contact_ms += missed_ms
            progress.last_progress_ms += missed_ms

    def why_unfit(self) -> str:
        """Why this node must hand leadership over to another one; "" if it need not."""
        node = self.node
        if node.disk_stalled():
            return "its disk is full" if node.disk_full else "its disk does not answer"
        missing_ms = 0 if node.applying.is_ready else node.now_ms - node.applying.lost_ms
        if missing_ms > node.settings.election_timeout_ms[1] and node.peers:
            return "its state machine does not come back; it may load a large snapshot"
        if self.transferee and node.now_ms >= self.transfer_deadline_ms and not node.is_voter:
            return "it is no member any more"
        return ""

    def silence(self) -> str:
        """Why this leader must step down, if it has heard from no majority for an election timeout; else ""
        (check-quorum)."""
        active = self.active_peers()
        if self.node.membership.is_quorum({self.node.id, *active}):
            return ""
        return f"reaches only {', '.join(sorted(active))}" if active else "reaches nobody"

    def active_peers(self) -> list[str]:
        """The other members that this leader has heard from within an election timeout."""
        oldest_ms = self.node.now_ms - self.node.settings.election_timeout_ms[1]
        return [peer for peer, progress in self.progress.items() if progress.last_contact_ms >= oldest_ms]

    # --- transfer of leadership (dissertation 3.10)

    def transfer(self, target: str) -> str:
        """Begin to hand leadership over to target, or ("") to the peer that is fittest for it.

        Returns "" or why that cannot be done. Until it is done or times out, proposals are refused."""
        node = self.node
        if target == node.id:
            return ""
        successors = self.successors()
        if target and target not in successors:
            return f"{target} is not a voting member other than the leader (those are: {', '.join(sorted(successors))})"
        if not successors:
            return "there is no other voting member"
        if node.applying.lease_ends_ms and not self.transferee:
            self.append(EntryKind.NOOP, [b""])  # hands over the clock by which leases expire
        self.transferee = target or successors[0]
        self.transfer_deadline_ms = node.now_ms + node.settings.election_timeout_ms[1]
        node.note(f"hands leadership to {self.transferee}")
        self.maybe_send_timeout_now()
        return ""

    def successors(self) -> list[str]:
        """The peers that may lead next, the fittest first: it was heard from lately, and holds most of the log."""
        oldest_ms = self.node.now_ms - self.node.settings.election_timeout_ms[0]

        def fitness(peer: str) -> tuple[bool, int]:
            progress = self.progress[peer]
            return progress.last_contact_ms >= oldest_ms, progress.match_index

        # In a joint configuration only those who stay may lead.
        peers = [peer for peer in self.node.membership.voters if peer in self.progress]
        return sorted(peers, key=fitness, reverse=True)

    def maybe_send_timeout_now(self) -> None:
        """Have the successor campaign once it holds the whole log."""
        if self.transferee and self.progress[self.transferee].match_index == self.log.last_index:
            self.node.send(self.transferee, TimeoutNow(self.node.current_term))
