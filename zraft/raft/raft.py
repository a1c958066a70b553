"""One node of a Raft cluster, as pure code: no sockets, files, clocks or threads. Start reading here.

The caller makes a `Raft` from what is on the disk (`Durable`), tells it what happens, and does what it says:

    raft.tick(now_ms)                  # every raft.tick_ms
    raft.step(peer, message)           # a message arrived from another node
    raft.propose(commands)             # clients want these in the log
    raft.read(contexts)                # clients want to read
    output = raft.take_output()        # after each batch of such inputs

No input does more than change variables. After a batch the caller carries out the output, in this order:

1. Hand `write` to the disk. When it is durable, send its `replies` and call `on_appended`. Never before: that is what
   Raft's promises rest on (durable-before-said).
2. Send `messages` to their peers. They may be lost, repeated, or arrive in another order.
3. Read from the disk what `log_reads` and `snapshot_reads` ask for, and store `snapshot_pieces`. The answers go to
   `on_log_read`, `on_snapshot_read`, `on_snapshot_written` and `on_snapshot_saved`.
4. Have the state machine load the snapshot `restore`, if there is one, and apply the entries in `apply`. Tell
   `on_applied` how far it is.
5. Answer each read of `reads_ready` from the state machine once that has applied the index that goes with it. Tell the
   clients of `reads_refused` to ask the leader.

A node has one role at a time:

    is a                      and                                            becomes a
    ------------------------  ---------------------------------------------  ------------------------
    FOLLOWER, CANDIDATE       hears from no leader for an election timeout   PRE_CANDIDATE
    PRE_CANDIDATE             a majority says that it would vote for it      CANDIDATE, in a new term
    FOLLOWER, PRE_CANDIDATE   the leader asks it to take over                CANDIDATE, in a new term
    CANDIDATE                 a majority votes for it                        LEADER
    PRE_CANDIDATE, CANDIDATE  hears from the leader of its term              FOLLOWER
    LEADER                    reaches no majority, or is unfit to lead       FOLLOWER
    any of them               hears of a newer term                          FOLLOWER, in that term

What belongs to one role alone is in `Raft.election` (candidates) and `Raft.leader`. The rest is in `node`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from zraft.errors import NodeMustStop, impossible
from zraft.messages import (
    VACANT,
    AppendEntries,
    AppendReply,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Removed,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from zraft.raft import election, follower, founding, identity, reconfiguration, replication, snapshots
from zraft.raft.change import Change, ChangeRefused
from zraft.raft.election import Election
from zraft.raft.identity import FROM_LEADERS
from zraft.raft.interface import NOTHING, Output, Role, SavedSnapshot
from zraft.raft.leader import Leader
from zraft.raft.log import MAX_TAIL_BYTES, RaftLog
from zraft.raft.node import Node


class Raft(Node):
    """The inputs and outputs of a node, and its changes of role."""

    election: Election | None = None  # None unless this node is a candidate or pre-candidate.
    leader: Leader | None = None  # None unless this node leads.
    is_stalled = False  # See `on_stalled`.

    # --- time

    @property
    def tick_ms(self) -> int:
        """How often this node wants to know the time. A follower that hears from its leader gets the next heartbeat
        before its timeout can pass; others have to meet their deadline."""
        heartbeat_ms = self.settings.heartbeat_ms
        if self.leader is not None:
            return self.leader.preferred_quorum.tick_ms(self.now_ms)
        heard_ms = None if self.leader_id is None else self.last_leader_contact_ms
        is_heard = heard_ms is not None and self.now_ms - heard_ms < 3 * heartbeat_ms // 2
        return heartbeat_ms if is_heard else max(1, heartbeat_ms // 2)

    def tick(self, now_ms: int) -> None:
        """The time is now_ms (monotonic). If it jumped, this process did not run, and did not take in the messages that
        wait in its sockets: that time counts against nobody."""
        before, self.now_ms = self.now_ms, now_ms
        if not before:
            self.arm_election()
        else:
            # A leader that is busy must not take being late for a pause: it would lead on although it reaches nobody.
            settings = self.settings
            missed_ms = now_ms - before - (settings.heartbeat_ms if self.leader is None else settings.longest_tick_ms)
            if missed_ms > 0:
                self.shift_deadlines(missed_ms)
        if self.leader is None:
            if now_ms >= self.election_deadline_ms:
                self.campaign()
        elif unfit := self.leader.why_unfit():
            self.give_up_leadership(unfit)
        elif silence := self.leader.silence():
            self.become_follower(self.current_term, None, silence)
        else:
            self.leader.tick()

    def shift_deadlines(self, missed_ms: int) -> None:
        """Move every deadline by the time in which this node did not run."""
        if missed_ms >= self.settings.election_timeout_ms[0] // 2:
            self.note(f"did not run for {missed_ms} ms")
        self.election_deadline_ms += missed_ms
        self.applying.lost_ms += missed_ms
        if self.oldest_write_ms is not None:
            self.oldest_write_ms += missed_ms
        if self.leader is not None:
            self.leader.shift_deadlines(missed_ms)

    # --- roles

    def is_fit_to_lead(self) -> bool:
        return self.applying.is_ready and not self.is_stalled and not self.disk_stalled()

    def on_stalled(self, parts: Sequence[str]) -> None:
        """These parts of the node make no progress, so leave leadership to another voter, if there is one. This does
        not wait for a tick, because the clock may be one of the parts."""
        self.is_stalled = bool(parts) and any(voter != self.id for voter in self.membership.voters)
        if self.is_stalled and self.leader is not None:
            self.give_up_leadership(f"stalled: {', '.join(parts)}")

    def campaign(self) -> None:
        """The election timeout has passed: ask whether an election could be won, before raising the term for it. A node
        that has no vote, or could not lead, does not ask (no-campaign-in-vain).

        A node that an uncommitted entry removed, or may have, campaigns: it may hold what nobody can be elected without
        (dissertation 4.2.2)."""
        self.arm_election()
        if self.membership.stores.get(self.id) == VACANT:
            # The entry that admits this node may have been lost with its leader. Apply again, but count no votes.
            if not self.membership.is_provisional and not self.removed_at:
                Election(self, self.current_term + 1, is_pre_vote=True, is_transfer=False).request_votes()
            return
        may_vote = any(self.votes_in(membership) for membership in self.configs_in_doubt())
        if not may_vote or self.removed_at or not self.is_fit_to_lead():
            return
        if not self.peers:
            self.become_candidate(transfer=False)
            return
        self.role = Role.PRE_CANDIDATE
        self.leader_id = None
        self.election = Election(self, self.current_term + 1, is_pre_vote=True, is_transfer=False)
        self.election.votes[self.id] = self.store_id
        self.note(f"asks for pre-votes for term {self.current_term + 1}")
        self.election.request_votes()

    def become_candidate(self, transfer: bool) -> None:
        """Begin a new term and vote for oneself. That vote counts when it is durable (durable-before-said)."""
        self.role = Role.CANDIDATE
        self.leader_id = None
        self.set_hard_state(self.current_term + 1, self.id)
        self.arm_election()
        self.note(f"becomes candidate in term {self.current_term}")
        self.election = Election(self, self.current_term, is_pre_vote=False, is_transfer=transfer)
        self.election.request_votes()

    def on_vote_reply(self, peer: str, reply: VoteReply, store_id: int = 0) -> None:
        """Count a vote. store_id: of the voter's data directory, 0 if it does not say."""
        running = self.election
        if running and reply.granted and (reply.term, reply.pre_vote) == (running.term, running.is_pre_vote):
            running.votes[peer] = store_id
            self.maybe_win(running)

    def maybe_win(self, running: Election) -> None:
        """Go on to the next role if there are votes enough."""
        if running.has_won():
            if running.is_pre_vote:
                self.become_candidate(transfer=False)
            else:
                self.become_leader(running)

    def become_leader(self, won: Election) -> None:
        """Append a first entry of this term: it carries the commits of older terms (commit-own-term). The first entry
        of a cluster names its members, their data directories, and the id that the first leader draws for it."""
        self.role = Role.LEADER
        self.leader_id = self.id
        self.election = None
        self.note(f"becomes leader of term {self.current_term}, elected by {', '.join(sorted(won.votes))}")
        leader = self.leader = Leader(self)
        if self.log.last_index == 0 or self.membership.is_provisional:
            initial = founding.first_config(self, won.votes)
            self.adopt_config(leader.append(EntryKind.CONFIG, [initial.encode()]), initial)
        else:
            leader.append(EntryKind.NOOP, [b""])

    def become_follower(self, term: int, leader_id: str | None, why: str) -> None:
        """Follow in this term, which may be a newer one (paper 5.1). The vote is kept within a term."""
        if term > self.current_term:
            self.set_hard_state(term, None)
        if self.role is not Role.FOLLOWER:
            self.note(f"{self.role.value} becomes follower in term {self.current_term}: {why}")
            self.arm_election()
        elif leader_id and leader_id != self.leader_id:
            self.note(f"follows {leader_id} in term {self.current_term}")
        if self.leader is not None:
            reads = self.leader.read_index
            self.output.reads_refused += reads.confirming + reads.waiting
        self.role = Role.FOLLOWER
        self.leader_id = leader_id
        self.election = self.leader = None

    def give_up_leadership(self, why: str) -> None:
        """Step down, and let the fittest peer campaign without waiting for its timeout."""
        if self.leader is not None:
            for successor in self.leader.successors()[:1]:
                self.send(successor, TimeoutNow(self.current_term))
        self.become_follower(self.current_term, None, why)

    def follow(self, leader_id: str) -> None:
        """The leader of the current term is alive (paper 5.2)."""
        if self.role is Role.LEADER:
            raise impossible("two leaders in one term", term=self.current_term, this=self.id, other=leader_id)
        if self.role is not Role.FOLLOWER or self.leader_id != leader_id:
            self.become_follower(self.current_term, leader_id, f"{leader_id} leads")
        half_ms = self.settings.heartbeat_ms // 2  # the clock was read up to a heartbeat ago
        self.last_leader_contact_ms = self.now_ms + half_ms
        self.removed_at = 0
        self.arm_election()
        self.election_deadline_ms += half_ms

    # --- messages from peers

    def step(self, sender: str, message: Any, store_id: int = 0, meant_for: int = 0) -> None:
        """Take in a message from a peer: first its term (paper 5.1), then what it says.

        store_id: the sender's data directory. meant_for: the one that the sender takes this node to have. 0: it does
        not say."""
        if self.leader is not None and self.membership.stores.get(sender) == VACANT:
            founding.on_arrival(self.leader, sender, message, store_id)
            return
        if not identity.admits(self, sender, message, store_id, meant_for):
            return
        kind = type(message)
        is_pre_vote = (kind is RequestVote or kind is VoteReply) and message.pre_vote
        if kind is Removed:
            if identity.on_removed(self, sender, message) and self.role is not Role.FOLLOWER:
                self.become_follower(self.current_term, None, "it was removed")
        elif is_pre_vote and (kind is RequestVote or message.granted):
            self.step_current_term(sender, message, store_id)  # whatever its term is, it does not change ours
        elif message.term < self.current_term:
            self.step_older_term(sender, message)
        elif message.term == self.current_term or self.step_newer_term(sender, message):
            self.step_current_term(sender, message, store_id)

    def step_current_term(self, sender: str, message: Any, store_id: int) -> None:
        """Take in what a message of the current term says."""
        kind = type(message)
        if kind in FROM_LEADERS:
            self.follow(sender)
        if kind is AppendEntries:
            follower.on_append_entries(self, sender, message)
        elif kind is Heartbeat:
            follower.on_heartbeat(self, sender, message)
        elif kind is InstallSnapshot:
            follower.on_install_snapshot(self, sender, message)
        elif kind is RequestVote:
            election.on_request_vote(self, sender, message)
        elif kind is VoteReply:
            self.on_vote_reply(sender, message, store_id)
        elif kind is TimeoutNow:
            self.on_timeout_now(sender)
        elif self.leader is not None:
            self.leader.on_reply(sender, message)

    def step_newer_term(self, sender: str, message: Any) -> bool:
        """Take in a term above ours. Returns whether the rest of the message still has to be handled, in that term."""
        kind = type(message)
        if kind is RequestVote and not message.transfer and self.is_sticky():
            return False
        if self.fresh and kind is not RequestVote and self.id in self.membership.voters:
            # Only a vote ends freshness. Otherwise a wiped disk that heard of a term could vote again
            # (wiped-disk-does-not-vote).
            return False
        leader_id = sender if kind in FROM_LEADERS else None
        self.become_follower(message.term, leader_id, f"{sender} is in term {message.term}")
        return True

    def step_older_term(self, sender: str, message: Any) -> None:
        """Tell whoever leads or campaigns in an old term of the present one. Other old messages mean nothing."""
        kind = type(message)
        if kind is AppendEntries:
            refusal = AppendReply(self.current_term, False, message.prev_log_index, 0, self.log.last_index + 1)
            self.send(sender, refusal)
        elif kind is Heartbeat:
            self.send(sender, HeartbeatReply(self.current_term, message.round))
        elif kind is InstallSnapshot:
            self.send(sender, InstallSnapshotReply(self.current_term, message.last_included_index, 0))
        elif kind is RequestVote:
            self.send(sender, VoteReply(self.current_term, False, False))

    def on_timeout_now(self, sender: str) -> None:
        """The leader wants this node to take over (dissertation 3.10). If the node cannot yet, the leader asks again.

        A node without a log has nothing to take over: a wiped disk would take it for a candidate of the first election
        (wiped-disk-does-not-vote). A node that has not been told the time would make the log's clock jump when it is
        (expiry-follows-the-log)."""
        may_campaign = self.now_ms > 0 and self.is_voter and self.log.last_index > 0
        if may_campaign and self.is_fit_to_lead() and self.role in (Role.FOLLOWER, Role.PRE_CANDIDATE):
            self.note(f"{sender} hands leadership over")
            self.become_candidate(transfer=True)

    # --- clients and operators

    def propose(self, commands: Sequence[bytes], level: int = 1, now_ms: int = 0) -> int | None:
        """Append commands to the log of this leader. Returns the index of the first; None: refused, none appended.

        level: the feature level that they need. Raises ChangeRefused while a member does not know it. now_ms: the time,
        if it may be later than at the last tick: a lease must not count from before it was asked for (leases-last)."""
        leader = self.leader
        if leader is None or leader.transferee or self.log.tail_bytes > MAX_TAIL_BYTES:
            return None
        if level > self.membership.level and not reconfiguration.raise_level(leader, level):
            return None
        since_tick_ms = min(max(0, now_ms - self.now_ms), self.settings.longest_tick_ms) if now_ms else 0
        return leader.append(EntryKind.COMMAND, commands, since_tick_ms)

    def read(self, contexts: Sequence[Any]) -> bool:
        """Take reads in, which come back in Output.reads_ready or reads_refused. False: this node does not lead."""
        if self.leader is None:
            return False
        self.leader.read_index.add(contexts)
        return True

    def transfer_leadership(self, target: str) -> str:
        """Begin to hand leadership over to target, or ("") to the fittest peer. Returns "" or why it cannot be done."""
        return "not the leader" if self.leader is None else self.leader.transfer(target)

    def change_members(self, change: Change, stores: Mapping[str, int]) -> int:
        """Begin a change of the members. stores: the data directories of the nodes that join.

        Returns the index of its first entry: the change will come if that commits. Raises ChangeRefused."""
        if self.leader is None:
            raise ChangeRefused("not the leader")
        return reconfiguration.change_members(self.leader, change, stores)

    def finalize_upgrade(self) -> int | None:
        """Raise the feature level to the highest that this node supports. Returns the index of a configuration with
        that level, which may not be committed yet; None: retry. Raises ChangeRefused."""
        if self.leader is None or not reconfiguration.finalize_upgrade(self.leader):
            return None
        return self.config_index

    # --- this node's disk

    def on_appended(self, sequence: int) -> None:
        """All writes up to this one are durable."""
        self.durable_sequence = max(self.durable_sequence, sequence)
        self.oldest_write_ms = None if sequence >= self.sequence else self.now_ms
        self.log.synced(sequence)
        if self.role is Role.CANDIDATE and self.election is not None and self.hard_state_durable:
            self.election.votes[self.id] = self.store_id
            self.maybe_win(self.election)

    def on_disk_full(self, full: bool) -> None:
        """There is no space for more, or there is again."""
        self.note("the disk is full" if full else "the disk has space again")
        self.disk_full = full
        if full and self.role is Role.LEADER:
            self.give_up_leadership("its disk is full")

    def on_log_writer_lost(self) -> None:
        """The owner of the disk restarts. It gets no writes before it has said what is durable. Until then the disk
        counts as one that does not answer (no-leader-without-disk)."""
        self.log_writer_known = False
        if self.oldest_write_ms is None:
            self.oldest_write_ms = self.now_ms

    def on_log_writer_restarted(self, disk_log: RaftLog) -> None:
        """The disk holds this log. What is not in it is written again. Replies that waited for it are lost, as messages
        may be."""
        self.log_writer_known = True
        self.log.restart_writes(disk_log)
        self.durable_sequence = self.sequence
        self.oldest_write_ms = None
        self.disk_full = False
        if not self.fresh:
            self.set_hard_state(self.current_term, self.voted_for)
        self.applying.is_reading = False
        if self.leader is not None:
            for progress in self.leader.progress.values():
                progress.reading = False

    def on_log_read(self, reader: str, first: int, entries: Sequence[Any]) -> None:
        """The entries that Output.log_reads asked for, from `first` on."""
        if not reader:
            self.applying.on_log_read(first, entries, self.commit_index, self.output)
        elif self.leader is not None and reader in self.leader.progress:
            replication.on_log_read(self, reader, self.leader.progress[reader], first, entries)

    def on_snapshot_read(self, peer: str, index: int, offset: int, data: bytes, size: int) -> None:
        """A piece of a snapshot that Output.snapshot_reads asked for. size: of the whole; 0: it is gone."""
        if self.leader is not None and peer in self.leader.progress:
            replication.on_snapshot_read(self, peer, self.leader.progress[peer], index, offset, data, size)

    def on_snapshot_written(self, leader_id: str, index: int, offset: int) -> None:
        """The disk holds this snapshot of the leader up to offset."""
        if self.role is Role.FOLLOWER and self.leader_id == leader_id:
            self.send(leader_id, InstallSnapshotReply(self.current_term, index, offset))

    def on_snapshot_saved(self, saved: SavedSnapshot) -> None:
        """A snapshot is whole and durable: this node's own, or one from a leader. Raises NodeMustStop."""
        is_new = saved.index > self.snapshot.index
        snapshots.on_snapshot_saved(self, saved)
        if not is_new:
            return
        if self.role is Role.FOLLOWER and self.leader_id is not None:
            follower.confirm_committed(self, self.leader_id)
        followers = () if self.leader is None else self.leader.progress.values()
        snapshots.compact(self, followers, self.settings.election_timeout_ms[1])

    # --- this node's state machine

    def on_applied(self, index: int, compactable: int = 0, lease_ends_ms: int = 0) -> None:
        """The state machine has applied the entries up to index. compactable, lease_ends_ms: see `Applying`."""
        self.applying.compactable_index = max(self.applying.compactable_index, compactable)
        self.applying.lease_ends_ms = lease_ends_ms
        self.applying.on_applied(index, self.now_ms, self.output)

    def on_applier_lost(self) -> None:
        """The state machine restarts. It gets nothing before it has said what it holds."""
        self.applying.on_lost(self.now_ms, self.output)

    def on_applier_restarted(self, applied: int, time_ms: int) -> None:
        """The state machine holds the entries up to `applied`, where the log's clock showed time_ms. The rest is handed
        to it again. If what comes next has left the log, it loads the newest snapshot first."""
        if applied > self.log.last_index:
            raise NodeMustStop(
                f"the disk has lost what it had made durable: {applied} entries were applied, those up to "
                f"{self.log.last_index} are there. Check the disk; then remove this node and add it again as a new one"
            )
        if applied < self.log.base_index:
            snapshots.restore(self, self.snapshot.index)
            return
        self.commit_index = max(self.commit_index, applied)
        self.log.last_time_ms = max(self.log.last_time_ms, time_ms)
        self.applying.on_restarted(applied, self.output)

    # --- output

    def take_output(self) -> Output:
        """What is to be done now. Call it after each batch of inputs."""
        leader = self.leader
        if leader is not None:
            if self.commit_index < self.log.last_index:
                leader.commit()
            if leader.arrivals:
                founding.fill_seat(leader)
            if self.configs[-1] is not leader.settled_config:
                reconfiguration.advance(leader)
            leader.replicate()
            if leader.read_index.waiting:
                leader.begin_read_round()
        if self.applying.handed_index < self.commit_index:
            self.applying.hand_on(self.commit_index, self.output)
        write = self.take_write()
        if write is None and self.output.is_empty():
            return NOTHING
        output, self.output = self.output, Output()
        output.write = write
        return output
