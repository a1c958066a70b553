"""Every message between the actors of a node, and between nodes, on one page.

Each class says **who sends it to whom** and why; what happens if it is *lost*; and which message *answers* it. A
message between actors is lost only if its sender or its receiver is restarted before it is handled. `zraft.wire` alone
encodes messages.

Messages between actors travel in envelopes: the sender, its incarnation, and the receiver's incarnation as the sender
knows it. A message is delivered only if both are the present ones (`zraft.bus.delivery`), so none carries any itself.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, NamedTuple

from zraft.enums import direct_members


@direct_members
class EntryKind(IntEnum):
    """The kinds of log entries."""

    NOOP = 0  # a leader's first entry of its term
    COMMAND = 1  # a client's command; only the state machine decodes it
    CONFIG = 2  # the cluster's members from this entry on, as encoded by raft.membership


class Entry(NamedTuple):
    """One log entry. Its index is its position in the log. `time_ms` is the log's clock, set by the leader: it never
    decreases along the log, and stands still while there is no leader. Sessions expire by it (dissertation 6.3)."""

    term: int
    time_ms: int
    kind: int
    data: bytes


# --- between nodes: consensus -> (log_writer ->) transport -> the other node's transport -> its consensus ------------
# The network may lose, duplicate, delay and reorder all of them; Raft tolerates that.


class RequestVote(NamedTuple):
    """Candidate -> all voters: requests a vote (paper 5.2). Answer: VoteReply."""

    term: int
    last_log_index: int
    last_log_term: int
    pre_vote: bool  # asks only whether the voter would vote in `term`, which has not begun (dissertation 9.6)
    transfer: bool  # the leader asked for this election, so voters that still hear from it vote, too


class VoteReply(NamedTuple):
    """Voter -> candidate: grants or refuses the vote."""

    term: int  # the voter's own; in a granted pre-vote the term that was asked for
    granted: bool
    pre_vote: bool


class AppendEntries(NamedTuple):
    """Leader -> follower: the entries from prev_log_index + 1 on (paper 5.3). Answer: AppendReply, once they are
    durable. Lost: the leader asks what has arrived, and sends the rest again."""

    term: int
    prev_log_index: int
    prev_log_term: int
    leader_commit: int
    entries: tuple[Entry, ...]


class AppendReply(NamedTuple):
    """Follower -> leader: accepts or refuses an AppendEntries."""

    term: int
    success: bool
    at_index: int  # the log is durable up to here; if refused: the prev_log_index of the request
    conflict_term: int  # if refused: the follower's term at that index, 0 if its log is shorter
    conflict_index: int  # if refused: the first index of that term, or the follower's last index + 1


class Heartbeat(NamedTuple):
    """Leader -> follower: asserts leadership, every heartbeat_ms and at once for a ReadIndex round (paper 5.2,
    dissertation 6.4). Answer: HeartbeatReply."""

    term: int
    leader_commit: int  # never more than the follower has confirmed
    round: int


class HeartbeatReply(NamedTuple):
    """Follower -> leader: confirms that the sender follows this leader in this term and has received this round. It
    waits for a disk write only if the term is new to the follower."""

    term: int
    round: int


class InstallSnapshot(NamedTuple):
    """Leader -> follower: one piece of a snapshot file, for a follower that needs entries which the leader has removed
    from its log (paper section 7). Answer: InstallSnapshotReply; once the file is durable, or if it is not needed,
    AppendReply. Lost: the leader asks with an empty piece what has arrived, and sends the rest again."""

    term: int
    last_included_index: int
    last_included_term: int
    offset: int
    size: int  # of the whole file in bytes
    data: bytes


class InstallSnapshotReply(NamedTuple):
    """Follower -> leader: the follower has the snapshot up to `offset`. At 0 the leader starts again."""

    term: int
    last_included_index: int
    offset: int


class TimeoutNow(NamedTuple):
    """Leader -> its chosen successor: start an election at once (dissertation 3.10). Lost: the old leader leads on."""

    term: int


class Removed(NamedTuple):
    """Voter -> a candidate that is no member: the committed configuration does not list you. Lost: it asks again."""

    config_index: int  # of the entry with that configuration
    config_term: int  # of that entry too, for a removed node takes part in no current term


class WhoAreYou(NamedTuple):
    """Leader's transport -> the node at `address`, which is to be added: who are you? Answer: IAm. Lost: repeated."""

    address: str


class IAm(NamedTuple):
    """transport -> the transport that sent WhoAreYou: identifies this node, whose ids are on the frame."""

    address: str  # copied from the request
    waiting: bool  # the node has no data and waits to be added (config `join: true`)
    client: str  # its address for clients, "" if it does not know it


class StallNotice(NamedTuple):
    """consensus -> the consensus of each peer: these actors of the sender are stalled. Only for the peer's status; Raft
    does not see it. Lost: repeated while the stall lasts."""

    actors: str  # separated by spaces


# --- consensus <-> log_writer, applier -------------------------------------------------------------------------


class Recover(NamedTuple):
    """consensus -> log_writer, applier, snapshot_writer: asks for the receiver's state, whenever either of them has
    started. For log_writer it is also a fence: it discards writes of older incarnations of consensus that are not
    durable yet, with their replies. Otherwise a vote of a dead incarnation could be sent after its successor has loaded
    the older term. Answer: Recovered, Applied, SnapshotSaved."""


class Recovered(NamedTuple):
    """log_writer -> consensus: what is durable. Earlier entries than those of `tail` are read when they are needed.
    Batches are as in Append, but only the first `count` entries of each are valid."""

    term: int
    voted_for: str  # "" if there is none
    fresh: bool  # no hard state was ever written to this disk (wiped-disk-does-not-vote)
    base: tuple[int, int]  # index and term of the last entry before the log, (0, 0) if it is whole
    last_index: int
    term_runs: tuple[tuple[int, int], ...]  # (first_index, term) of each run of entries of one term
    configs: tuple[tuple[int, int, int, bytes, bool], ...]  # those with a CONFIG
    tail: tuple[tuple[int, int, int, bytes, bool], ...]  # the last batches of the log
    cluster_id: int
    store_id: int


class Append(NamedTuple):
    """consensus -> log_writer: make this durable, then send the replies. Transport gets them only after everything in
    this and all earlier Appends is durable (durable-before-said).

    A batch is (first_index, count, term, encoded entries, whether a CONFIG is among them). If it begins at or below the
    end of the log, it replaces the entries from there on. Answer: Appended. Lost: with log_writer; consensus sends
    again what is not durable."""

    sequence: int  # 1, 2, 3 ... within one incarnation of consensus
    hard_state: tuple[Any, ...]  # () or (term, voted_for)
    batches: tuple[tuple[int, int, int, bytes, bool], ...]
    replies: tuple[tuple[str, int, bytes], ...]  # as in Outbound
    reset: tuple[int, ...]  # () or (index, term): before the batches are written, empty the log to continue after index
    level: int = 1  # the feature level at their end


class Appended(NamedTuple):
    """log_writer -> consensus: all Appends up to this one are durable. Lost: only if either actor is restarted."""

    sequence: int


class ReadLog(NamedTuple):
    """consensus -> log_writer: read about `max_bytes` of entries. Answer: LogRead. Lost: repeated after the restart."""

    reader: str  # the peer that lags behind, or "" for the applier
    first_index: int
    max_bytes: int


class LogRead(NamedTuple):
    """log_writer -> consensus: the entries that ReadLog asked for; no batches if the log does not have them."""

    reader: str
    first_index: int
    batches: tuple[tuple[int, int, int, bytes, bool], ...]  # as in Append; the first may begin earlier


class CompactLog(NamedTuple):
    """consensus -> log_writer: a durable snapshot covers the entries up to `through`, so segments without later entries
    may be removed. Lost: the next CompactLog covers more."""

    through: int


class SaveClusterId(NamedTuple):
    """consensus -> log_writer: the cluster's id is committed; store it with the data. Lost: repeated at a start."""

    cluster_id: int


class DiskFull(NamedTuple):
    """log_writer -> consensus: the disk has become full, or has space again. While it is full this node acknowledges
    nothing: log_writer keeps what it could not write and tries again, and consensus gives up leadership
    (no-leader-without-disk)."""

    full: bool


class Apply(NamedTuple):
    """consensus -> applier: apply these entries, which are committed and durable on this node. Answer: Applied. Lost:
    with the applier; consensus continues from what the applier's next incarnation reports."""

    first_index: int
    entries: bytes  # encoded, without gaps
    tokens: tuple[tuple[int, int], ...]  # (index, token) of the entries for which a client of this node waits


class Expect(NamedTuple):
    """consensus -> applier: work out what this entry does, which may be applied next. No answer. Lost: no harm."""

    first_index: int
    entries: bytes  # one entry, encoded as in Apply


class ReadAt(NamedTuple):
    """consensus -> applier: answer these reads once `read_index` is applied (dissertation 6.4). Answer: Replies to
    frontend. Lost: the frontend learns of the restart and answers UNKNOWN."""

    read_index: int
    reads: tuple[tuple[int, bytes], ...]  # (token, query)
    condition: bytes = b""  # sent before each answer; for ReadInTerm: what the client must verify (wire.pack_condition)
    time_ms: int = 0  # the log's clock now, on a leader


class Applied(NamedTuple):
    """applier -> consensus: everything up to `last_applied` is applied, so send more. Sent about twice per window."""

    last_applied: int
    time_ms: int  # the log's clock at that entry
    answers: int  # the number of Recover and RestoreSnapshot messages that this answers
    trimmable: int = 0  # entries up to this index are older than the last `snapshot.keep` commands before a snapshot
    lease_ends_ms: int = 0  # the log time at which the leader shall append an entry, as a lease expires; 0: none does


class RestoreSnapshot(NamedTuple):
    """consensus -> applier: replace the state by the leader's snapshot of `index`, which is on this disk now. Answer:
    Applied. Lost: with the applier, whose next incarnation loads the newest snapshot anyway."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here


# --- snapshots: snapshot_writer owns the files ------------------------------------------------------------------
# Equal states give equal bytes: the snapshots that two nodes take of one index are identical.


class WriteSnapshot(NamedTuple):
    """applier, consensus -> snapshot_writer: write one piece of the snapshot of (index, term). Pieces come in order;
    offset 0 starts a new file, unless this snapshot has already been started. Answer: SnapshotWritten; to the last
    piece SnapshotSaved, once the file is durable. Lost: with snapshot_writer; the applier takes another snapshot, and a
    leader sends its own again."""

    source: str  # the leader that sent the snapshot; "" if this node's applier takes it
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    term: int
    offset: int
    data: bytes
    is_last: bool


class SnapshotWritten(NamedTuple):
    """snapshot_writer -> applier, consensus: the snapshot is written up to `offset`. At 0 the sender starts again."""

    source: str
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    offset: int


class SnapshotSaved(NamedTuple):
    """snapshot_writer -> consensus, and the applier if it took it: the newest durable snapshot; `index` 0: none."""

    source: str  # as in WriteSnapshot; "" in the answer to Recover
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    term: int
    config: bytes  # the data of the CONFIG entry that is valid at index
    size: int
    older_index: int  # of the previous snapshot, which is kept, too; 0 if there is none
    free_bytes: int = 0  # on the disk; 0 if unknown


class SnapshotFailed(NamedTuple):
    """snapshot_writer -> applier, consensus: the snapshot cannot be stored, because the disk is full or another version
    of zraft wrote it. What was written of it is removed."""

    source: str
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    reason: str


class ReadSnapshot(NamedTuple):
    """applier, consensus, frontend -> snapshot_writer: read about `max_bytes` of the snapshot of `index` (0: the
    newest). Answer: SnapshotRead. Lost: asked again after the restart."""

    reader: str  # copied to the answer
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    offset: int
    max_bytes: int


class SnapshotRead(NamedTuple):
    """snapshot_writer -> sender of ReadSnapshot: the bytes. `index` and `size` are 0 if there is no such snapshot."""

    reader: str
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    offset: int
    data: bytes
    size: int  # of the whole snapshot
    free_bytes: int = 0  # as in SnapshotSaved


class TakeSnapshot(NamedTuple):
    """frontend -> applier: take a snapshot at or after this revision, and answer when it is durable. Answer: Replies
    with a JSON body. Lost: the frontend answers UNKNOWN."""

    token: int
    revision: int


# --- frontend <-> the others -----------------------------------------------------------------------------------


class Propose(NamedTuple):
    """frontend -> consensus: replicate these commands. Answer: Replies, from consensus if it refuses the command,
    otherwise from the applier. Lost: with consensus; the frontend answers UNKNOWN."""

    proposals: tuple[tuple[int, bytes], ...]  # (token, command)
    level: int = 1  # the feature level that they need


class Read(NamedTuple):
    """applier, frontend -> consensus: answer these reads linearizably. Answered and lost as Propose."""

    reads: tuple[tuple[int, bytes], ...]  # (token, query)


class ReadInTerm(NamedTuple):
    """frontend -> consensus: the same as Read, but without a round of heartbeats. The client checks the leader's term
    with another voter itself (`zraft.client.protocol.term_check`). Answered and lost as Propose."""

    reads: tuple[tuple[int, bytes], ...]


class TermRequest(NamedTuple):
    """frontend -> consensus: clients ask for this node's term. Answer: Replies. Lost: the frontend answers UNKNOWN."""

    tokens: tuple[int, ...]


class Watch(NamedTuple):
    """frontend -> consensus -> applier: answer these watch requests when there are changes, or after a while. Only a
    leader passes them on. Without watches: this node has stopped leading, and waiting clients are referred to `leader`.
    Answered and lost as Propose."""

    watches: tuple[tuple[int, bytes], ...]  # (token, query)
    leader: str = ""


class ChangeMembers(NamedTuple):
    """frontend -> consensus: change the cluster's members. Answer: Replies, once the first entry of the change is
    committed. Lost: the frontend answers UNKNOWN."""

    token: int
    change: bytes  # as the client sent it; raft.change decodes it


class Endpoints(NamedTuple):
    """consensus -> frontend: the members' addresses for clients, when they change and when the frontend has started."""

    clients: tuple[str, ...]
    cluster_id: int  # 0: not committed yet


class KnownKeys(NamedTuple):
    """authenticator -> frontend: the clients of a node with keys, on each change and when the frontend has started."""

    clients: dict[str, tuple[str, int]]  # public key -> (name, keys.roles.Role)


class TransferLeadership(NamedTuple):
    """frontend -> consensus: hand leadership to `target`, or if it is "" to the most current peer. Answer: Replies."""

    token: int
    target: str


class Replies(NamedTuple):
    """consensus, applier, supervisor -> frontend: answers to waiting clients. The body of NOT_LEADER is the leader's
    address for clients, "" if unknown. Lost: with the frontend; the clients ask again."""

    replies: tuple[tuple[int, int, bytes], ...]  # (token, ReplyStatus, body)


class StatusRequest(NamedTuple):
    """frontend -> every actor, supervisor: report your status. Answer: StatusReply. Lost: repeated after a restart."""

    token: int


class StatusReply(NamedTuple):
    """every actor, supervisor -> frontend: the sender's part of the node's status."""

    token: int
    fields: dict[str, Any]


class KillRequest(NamedTuple):
    """frontend -> supervisor, if the config says `chaos: true`: kill this actor. Answer: Replies. Lost: it lives on."""

    token: int
    actor: str
    boundary: int  # after it has passed this many kill points (see ActorKilled); 0: now, between two messages


class StallRequest(NamedTuple):
    """frontend -> supervisor, if the config says `chaos: true`: block this actor's thread. Answer: Replies."""

    token: int
    actor: str
    duration_ms: int


class SetFaults(NamedTuple):
    """frontend -> supervisor -> the faulty disks and links, if the config says `chaos: true`: replace the active
    faults. Answer: Replies. Lost: with the frontend; the client asks again."""

    token: int
    faults: dict[str, Any]  # of "links", "disk" or both, see faults.state
    end_stalls: bool = False


FaultRequest = KillRequest | StallRequest | SetFaults


class LinkedPeers(NamedTuple):
    """transport -> supervisor, if the config says `chaos: true`: the peers that a link fault may name."""

    peers: tuple[str, ...]


class Timestamps(NamedTuple):
    """consensus, applier -> frontend, if the config says `profile: N`: see `bench.stages`. Lost: fewer samples."""

    stamps: tuple[tuple[int, int, int], ...]  # (token, point, microseconds)
    log_writes_us: tuple[int, ...]


# --- consensus <-> transport, election_timer -------------------------------------------------------------------


class Outbound(NamedTuple):
    """consensus, log_writer -> transport: messages to send to other nodes: (peer, store id, encoded message). The store
    id names the data directory for which a message is meant; 0 stands for that of the member. Lost: as packets."""

    messages: tuple[tuple[str, int, bytes], ...]


class Inbound(NamedTuple):
    """transport -> consensus: frames received from other nodes: (peer, its store id, the store id that it expects of
    this node or 0, its encoded messages). Lost: as network packets."""

    frames: tuple[tuple[str, int, int, tuple[bytes, ...]], ...]
    levels: tuple[tuple[str, int], ...] = ()  # (peer, feature level that it knows), if that is news. Until then it is 1


VACANT = -1
"""The store id of a member of a restored cluster that has not joined it yet. No data directory has it."""


class Identity(NamedTuple):
    """consensus -> transport: the ids that this node writes on its frames and expects on others', and its peers."""

    cluster_id: int  # 0 if not known yet
    store_id: int
    waiting: bool  # as in IAm
    peers: dict[str, tuple[str, int]]  # id -> (address, store id or 0)
    provisional_id: int = 0  # of a restored cluster; it is also `cluster_id` until the final one is committed


class FindNode(NamedTuple):
    """consensus -> transport: ask the node at this peer address who it is. Repeated until it answers: NodeFound."""

    address: str


class NodeFound(NamedTuple):
    """transport -> consensus: the node that FindNode asked for. The fields are from its IAm and the frame around it."""

    address: str
    node: str
    store_id: int
    cluster_id: int
    waiting: bool
    client: str
    level: int = 1


class Arm(NamedTuple):
    """consensus -> election_timer: send a Tick every `interval_ms`. Sent whenever either of them has started."""

    interval_ms: int


class Tick(NamedTuple):
    """election_timer -> consensus: the monotonic time. Peers' messages go first, and only the last Tick counts."""

    now_ms: int


# --- supervisor <-> the hosts (threads that run actors) --------------------------------------------------------


class StartActor(NamedTuple):
    """supervisor -> host: start this incarnation of an actor. Answer: ActorStarted or ActorDied."""

    actor: str
    incarnation: int
    neighbours: dict[str, int]  # the present incarnations of the other actors


class ActorStarted(NamedTuple):
    """host -> supervisor: the actor's on_start has returned."""

    actor: str
    incarnation: int


class ActorDied(NamedTuple):
    """host -> supervisor: an incarnation has ended."""

    actor: str
    incarnation: int
    reason: str
    killed: bool  # on request, so it does not count against the restart limit
    fatal: bool  # the node must stop


class ActorRestarted(NamedTuple):
    """supervisor -> every other actor: messages to older incarnations of this actor that were not answered are lost."""

    actor: str
    incarnation: int


class KillActor(NamedTuple):
    """supervisor -> host: kill an actor; the fields are those of KillRequest."""

    actor: str
    boundary: int


class StallHost(NamedTuple):
    """supervisor -> host: block the thread until this monotonic time. It replaces an earlier stall; 0 ends one."""

    until_ms: int


class Probe(NamedTuple):
    """supervisor -> host: show that the event loop runs. Answer: ProbeReply. At most one is unanswered."""


class ProbeReply(NamedTuple):
    """host -> supervisor: the message counts of this thread, by receiving actor."""

    sent: dict[str, int]
    received: dict[str, int]


class HostBusy(NamedTuple):
    """host -> supervisor: an actor is making progress in a long batch, so the ProbeReply will be late."""


class Stalled(NamedTuple):
    """supervisor -> consensus, frontend, monitor: these actors make no progress. Repeated at each check while there are
    any, then sent once without any."""

    actors: tuple[str, ...]


class Credit(NamedTuple):
    """every actor's mailbox -> a sender's mailbox: messages of this total cost have been read (`bus.mailbox`). No actor
    sees it, so a restart does not lose it."""

    amount: int


class StopHost(NamedTuple):
    """supervisor -> host: stop the actors, which release what they hold, and end the thread."""


class HostStopped(NamedTuple):
    """host -> supervisor: the host's actors are stopped, and its thread ends."""

    host: str


class HostDied(NamedTuple):
    """a host's thread, as its last act -> supervisor: a bug has ended it. The supervisor starts a new thread."""

    host: str
    reason: str


class StopRequest(NamedTuple):
    """the program (a signal handler) -> supervisor: stop this node cleanly."""

    reason: str


class HandOver(NamedTuple):
    """supervisor -> consensus: the node is about to stop, so transfer leadership. Answer: HandedOver."""


class HandedOver(NamedTuple):
    """consensus -> supervisor: this node does not lead (any more). Lost: the supervisor stops the node after 1 s."""


PEER_MESSAGES = (
    RequestVote, VoteReply, AppendEntries, AppendReply, Heartbeat, HeartbeatReply, TimeoutNow,
    InstallSnapshot, InstallSnapshotReply, Removed, WhoAreYou, IAm, StallNotice,
)  # fmt: skip

# Each answers one request. It counts only if it comes from a member, and goes to the data directory that asked.
PEER_REPLIES = (VoteReply, AppendReply, HeartbeatReply, InstallSnapshotReply)
# These go to the data directory that asked, even if the member of that name has another one.
TO_WHO_ASKED = (*PEER_REPLIES, Removed)

BUS_MESSAGES = (
    Recover, Recovered, Append, Appended, ReadLog, LogRead, CompactLog, SaveClusterId, DiskFull, Apply, Expect, ReadAt,
    Applied, RestoreSnapshot, WriteSnapshot, SnapshotWritten, SnapshotSaved, SnapshotFailed, ReadSnapshot, SnapshotRead,
    TakeSnapshot, Propose, Read, ReadInTerm, Watch, TermRequest, ChangeMembers, Endpoints, TransferLeadership, Replies,
    StatusRequest, StatusReply, KillRequest, SetFaults, Outbound, Inbound, Identity, FindNode, NodeFound, Arm, Tick,
    StartActor, ActorStarted, ActorDied, ActorRestarted, KillActor, StopHost, HostStopped, HostDied, StopRequest,
    HandOver, HandedOver, KnownKeys, StallRequest, StallHost, Probe, ProbeReply, HostBusy, Stalled, Credit,
    LinkedPeers, Timestamps,
)  # fmt: skip
