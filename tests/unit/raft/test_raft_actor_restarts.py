"""Raft's behavior when the log_writer or the applier restarts."""

from random import Random

import pytest

from tests.unit.raft.cluster_harness import elected_cluster
from zraft.flow import limits
from zraft.messages import AppendResponse, Entry, EntryKind, Heartbeat, HeartbeatResponse, VoteResponse
from zraft.protocol.wire.peers import EntriesCache, pack_peer, unpack_peer
from zraft.protocol.wire.values import MAX_ARRAY
from zraft.raft import Address, Durable, Membership, Raft, RaftRole, Settings
from zraft.raft.applying import REPLAY_BYTES
from zraft.raft.log import RaftLog, size_of

MEMBERS = Membership(7, {name: Address(f"tcp://{name}:1", f"tcp://{name}:2") for name in ("n1", "n2", "n3")})
ENTRIES = [Entry(1, 0, EntryKind.COMMAND, b"%d" % index) for index in range(1, 11)]


def follower():
    """Ten entries on disk, the last three in memory, all committed, none applied."""
    raft = Raft("n1", MEMBERS, Durable(1, None, RaftLog([(1, 1)], 10, ENTRIES[7:]), False), Settings(), Random(1))
    raft.tick(1)
    raft.step("n2", Heartbeat(1, 10, 0))
    assert raft.take_output().log_reads == [(None, 1, REPLAY_BYTES)]
    return raft


@pytest.mark.slow
def test_entries_read_for_a_dead_applier_are_not_delivered_to_its_successor():
    raft = follower()
    raft.on_log_read(None, 1, ENTRIES[:7])
    raft.on_applier_lost()  # in the same batch
    assert raft.take_output().apply == []
    raft.on_log_read(None, 1, ENTRIES[:7])
    assert raft.take_output().apply == [], "it has not reported its position yet"
    raft.on_applier_restarted(0, 0)
    assert raft.take_output().log_reads == [(None, 1, REPLAY_BYTES)]
    raft.on_log_read(None, 1, ENTRIES[:7])
    assert [(first, len(run)) for first, run in raft.take_output().apply] == [(1, 7), (8, 3)]


@pytest.mark.parametrize(
    ("commands", "size", "keeps_leading"), [(2, 3, True), (10, 3, False), (10, 1, True)], ids=["short", "long", "alone"]
)
def test_a_leader_hands_over_instead_of_waiting_for_a_long_replay(monkeypatch, commands, size, keeps_leading):
    monkeypatch.setattr(limits, "LONG_REPLAY_ENTRIES", 5)
    cluster = elected_cluster(size)
    old = cluster["n1"]
    for number in range(commands):
        cluster.propose(old, b"%d" % number)
    cluster.settle()
    cluster.restart_applier(old)
    cluster.settle()  # no time passes, so a new leader was asked to take over
    assert (cluster.leader() is old) == keeps_leading
    assert cluster.leader().raft.current_term == (1 if keeps_leading else 2)


def test_writes_wait_until_the_log_writer_has_recovered():
    raft = follower()
    raft.on_log_writer_lost()
    raft.step("n2", Heartbeat(2, 10, 1))
    assert raft.take_output().write is None
    raft.on_log_writer_restarted(RaftLog([(1, 1)], 10, ENTRIES[9:]))
    write = raft.take_output().write
    assert write is not None and write.hard_state == (2, None)
    assert [type(message).__name__ for _, message in write.responses] == ["HeartbeatResponse"]


def test_entries_read_from_disk_are_applied_in_runs_that_fit_a_message():
    count = 30_000
    small = [Entry(1, 0, EntryKind.COMMAND, b"")] * count
    raft = Raft("n1", MEMBERS, Durable(1, None, RaftLog([(1, 1)], count, small[-5:]), False), Settings(), Random(1))
    raft.tick(1)
    raft.step("n2", Heartbeat(1, count, 0))
    assert raft.take_output().log_reads == [(None, 1, REPLAY_BYTES)]
    raft.on_log_read(None, 1, small[:-5])
    runs = raft.take_output().apply
    assert max(len(run) for _, run in runs) <= MAX_ARRAY
    assert [first for first, _ in runs] == [1 + sum(len(run) for _, run in runs[:place]) for place in range(len(runs))]
    assert sum(len(run) for _, run in runs) == count


def test_entries_read_for_a_lagging_peer_fit_its_decoding_limits():
    raft = leader(RaftLog([(1, 1)], 30_000, [Entry(1, 0, EntryKind.COMMAND, b"")] * 5))
    raft.step("n2", AppendResponse(2, False, 30_000, 0, 1))
    assert ("n2", 1) in [read[:2] for read in raft.take_output().log_reads]
    raft.on_log_read("n2", 1, [Entry(1, 0, EntryKind.COMMAND, b"")] * 29_000)
    [message] = [message for peer, message in raft.take_output().messages if peer == "n2"]
    assert unpack_peer(pack_peer(message, EntriesCache())) == message and len(message.entries) > 1_000


def test_one_read_fetches_all_that_may_be_sent_however_small_the_window_is():
    entry = Entry(1, 0, EntryKind.COMMAND, bytes(20_000))
    raft = leader(RaftLog([(1, 1)], 100, [entry]))
    raft.step("n2", AppendResponse(2, False, 100, 0, 1))
    raft.step("n2", AppendResponse(2, True, 1, 0, 0))
    raft.leader.progress["n2"].window.size_bytes = limits.MIN_PEER_WINDOW
    assert ("n2", 2, limits.MIN_PEER_ENTRY_BYTES) in raft.take_output().log_reads
    raft.on_log_read("n2", 2, 20 * [entry])
    output = raft.take_output()
    assert [message.prev_log_index for peer, message in output.messages if peer == "n2"] == list(range(1, 21))
    assert output.log_reads == [("n2", 22, limits.MIN_PEER_ENTRY_BYTES - size_of(20 * [entry]))]
    raft.on_log_read("n2", 22, 20 * [entry])
    assert len(raft.take_output().messages) == 7, "the rest exceeds the limit"


def test_a_leader_steps_down_if_its_log_writer_does_not_recover():
    raft = leader(RaftLog([(1, 1)], 10, ENTRIES[7:]))
    write = raft.writing.sequence
    raft.on_appended(write)
    raft.on_log_writer_lost()  # with no write in progress
    for now_ms in range(1_000, 4_000, 40):
        raft.tick(now_ms)
        for peer in ("n2", "n3"):
            raft.step(peer, HeartbeatResponse(raft.current_term, 0))
        raft.take_output()
    assert raft.role is RaftRole.FOLLOWER and raft.leader_id is None


def test_a_leader_hands_over_if_its_log_writer_takes_an_election_timeout_to_recover(cluster):
    old = cluster["n1"]
    cluster.input(old, lambda raft: raft.on_log_writer_lost())
    cluster.run(200)
    assert cluster.leader() is old
    cluster.run(200)
    assert cluster.leader() is not old


def leader(log):
    """Return n1 as the new leader of term 2, at about 300 ms."""
    raft = Raft("n1", MEMBERS, Durable(1, None, log, False), Settings(), Random(1))
    raft.on_levels([("n2", 5), ("n3", 5)])
    for now_ms in range(10, 400, 40):
        raft.tick(now_ms)
    for pre_vote in (True, False):
        raft.step("n2", VoteResponse(2, True, pre_vote))
        write = raft.take_output().write
        if write is not None:
            raft.on_appended(write.sequence)
    assert raft.role is RaftRole.LEADER
    raft.take_output()
    return raft


def test_a_restart_of_the_log_writer_clears_a_full_disk():
    """The new log writer has never seen a full disk, so it will not report that there is space again."""
    raft = follower()
    raft.on_disk_full(True)
    assert not raft.is_fit_to_lead()
    raft.on_log_writer_lost()
    raft.on_log_writer_restarted(RaftLog([(1, 1)], 10, ENTRIES[7:]))
    assert raft.is_fit_to_lead()
