"""Feature levels and the log clock. A level is enabled only when every member has announced support for it.

Safety rule: level-before-command.
"""

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, Cluster
from tests.unit.raft.membership_scenes import (
    add,
    ask,
    carry_out,
    config_entries,
    elected_cluster,
    members,
    remove,
    until,
)
from tests.wording import mentions
from zraft.messages import AppendEntries, EntryKind, Heartbeat, InstallSnapshot
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.raft.change import ChangeRejected, is_finalize_upgrade, requested_revision


def announce(cluster, level=2, *names):
    """Make all nodes believe that `names` (default: all) support `level`."""
    for node in cluster.nodes.values():
        node.raft.levels |= dict.fromkeys(names or cluster.nodes, level)


def propose(cluster, *commands):
    """Ask the leader for commands that need level 2."""

    def begin(raft):
        try:
            return raft.propose(commands, 2)
        except ChangeRejected as refusal:
            return refusal

    return cluster.input(cluster.leader(), begin)


def kinds(node):
    return [node.entry(index).kind for index in range(1, node.raft.log.last_index + 1)]


@pytest.fixture
def cluster():
    return elected_cluster(3)


def test_the_first_level_2_command_raises_the_level(cluster):
    announce(cluster)
    last = cluster["n1"].raft.log.last_index
    assert propose(cluster, b"a", b"b") == last + 2
    assert propose(cluster, b"c") == last + 4
    cluster.settle()
    for node in cluster.nodes.values():
        assert kinds(node)[last:] == [EntryKind.CONFIG, *[EntryKind.COMMAND] * 3]
        assert members(node).level == 2 and members(node).voters.keys() == {"n1", "n2", "n3"}


def test_nothing_is_appended_until_all_members_support_the_level(cluster):
    announce(cluster, 2, "n1", "n2")
    last = cluster["n1"].raft.log.last_index
    refusal = propose(cluster, b"a")
    assert isinstance(refusal, ChangeRejected) and str(refusal).startswith(
        "n3 runs an older version or is not responding"
    )
    assert cluster["n1"].raft.log.last_index == last
    announce(cluster, 2, "n3")
    assert propose(cluster, b"a") == last + 2


def test_learners_must_also_support_the_level():
    cluster = elected_cluster(3, "n4")
    announce(cluster, 2, "n1", "n2", "n3")
    ask(cluster, add("n4", learner=True))
    cluster.settle()
    assert str(propose(cluster, b"a")).startswith("n4 runs an older version")


def test_a_level_raised_during_a_membership_change_persists():
    cluster = elected_cluster(3, "n4")
    announce(cluster)
    ask(cluster, add("n4"))
    assert propose(cluster, b"a") is None, "the change's entry has not committed yet; the caller must retry"
    cluster.settle()
    assert propose(cluster, b"a") is not None
    until(cluster, "n1", "n2", "n3", "n4")
    carry_out(cluster, remove("n2"), "n1", "n3", "n4")
    levels = [config.level for config in config_entries(cluster["n1"])]
    assert levels == sorted(levels) and levels[-1] == 2 and len(levels) > 4


def test_an_outdated_member_gets_no_entries_until_it_is_upgraded(cluster):
    announce(cluster)
    cluster.stop(cluster["n3"])
    propose(cluster, b"a")
    cluster.settle()
    cluster.start(cluster["n3"])
    announce(cluster, 1, "n3")
    cluster.sent.clear()
    last = cluster["n3"].raft.log.last_index
    cluster.propose(cluster["n1"], b"b")
    cluster.run(1_000)
    to_n3 = [packet.message for packet in cluster.sent if packet.receiver == "n3"]
    assert Heartbeat in set(map(type, to_n3)) and InstallSnapshot not in set(map(type, to_n3))
    assert not [message for message in to_n3 if type(message) is AppendEntries and message.entries]
    assert cluster["n3"].raft.log.last_index == last
    said = [note for note in cluster["n1"].notes if "without feature level 2" in note]
    assert len(said) == 1 and mentions(said[0], "n3 ... older version ... level 2")
    announce(cluster, 2, "n3")
    cluster.run(200)
    assert kinds(cluster["n3"]) == kinds(cluster["n1"])


def test_a_new_leader_does_not_log_a_silent_member_as_outdated(cluster):
    announce(cluster)
    propose(cluster, b"a")
    cluster.settle()
    del cluster["n2"].raft.levels["n3"]
    cluster.isolate("n3")
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.run(500)
    assert cluster.leader().id == "n2"
    assert not [note for note in cluster["n2"].notes if "older version" in note]


def test_a_new_leader_waits_for_announcements_before_rejecting_commands(cluster):
    """The leader's first entry commits before n3 has announced its level."""
    announce(cluster)
    del cluster["n2"].raft.levels["n3"]
    cluster.drop = lambda packet: packet.sender == "n3"
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.settle()
    leader = cluster["n2"].raft.leader
    assert leader is not None and leader.knows_commit_index
    assert propose(cluster, b"a") is None, "the caller must retry"
    cluster.run(SETTINGS.election_timeout_ms[1] + SETTINGS.heartbeat_ms)
    assert str(propose(cluster, b"a")).startswith("n3 runs an older version or is not responding")


def test_a_node_stops_on_an_unsupported_level(cluster):
    announce(cluster)
    cluster["n3"].raft.settings = SETTINGS._replace(level=1)
    propose(cluster, b"a")
    cluster.settle()
    assert not cluster["n3"].running
    assert "uses feature level 2 since entry 2, but this version supports only level 1: start the version" in (
        cluster["n3"].stop_reason
    )


@pytest.mark.parametrize("oldest", range(1, HIGHEST_LEVEL + 1))
def test_a_new_cluster_starts_at_the_highest_level_that_all_founders_support(oldest):
    cluster = Cluster(3)
    cluster["n1"].raft.settings = SETTINGS._replace(bootstrap_level=HIGHEST_LEVEL)
    announce(cluster, HIGHEST_LEVEL)
    announce(cluster, oldest, "n3")
    cluster.elect("n1")
    cluster.settle()
    assert [config.level for config in config_entries(cluster["n3"])] == [oldest]


def finalize(cluster):
    return cluster.input(cluster.leader(), lambda raft: raft.finalize_upgrade())


def test_the_highest_level_is_reached_only_on_request_and_once(cluster):
    announce(cluster, HIGHEST_LEVEL)
    propose(cluster, b"a")
    cluster.run(1_000)
    assert members(cluster["n1"]).level == 2
    index = finalize(cluster)
    cluster.settle()
    assert finalize(cluster) == index
    assert [config.level for config in config_entries(cluster["n3"])] == [1, 2, HIGHEST_LEVEL]


def test_an_upgrade_is_not_finalized_while_a_member_is_old_or_down(cluster):
    announce(cluster, HIGHEST_LEVEL)
    announce(cluster, 3, "n2")
    with pytest.raises(ChangeRejected, match="n2 runs an older version"):
        finalize(cluster)
    announce(cluster, HIGHEST_LEVEL)
    cluster.stop(cluster["n3"])
    cluster.run(1_000)
    with pytest.raises(ChangeRejected, match="no response from n3"):
        finalize(cluster)
    assert members(cluster["n1"]).level == 1


# ---- the log clock and lease expiry


def test_a_leader_appends_an_empty_entry_when_a_lease_expires(cluster):
    raft = cluster["n1"].raft
    last, ends_ms = raft.log.last_index, raft.leader.log_now_ms + 1_000
    for node in cluster.nodes.values():
        node.raft.applying.lease_ends_ms = ends_ms
    cluster.run(900)
    assert raft.log.last_index == last
    cluster.run(200)
    assert kinds(cluster["n1"])[last:] == [EntryKind.NOOP]
    assert ends_ms <= cluster["n2"].entry(last + 1).time_ms <= ends_ms + SETTINGS.heartbeat_ms


def test_the_log_clock_stops_while_the_leader_is_paused(cluster):
    raft = cluster["n1"].raft
    cluster.run(100)  # the clock of a new leader starts at its first tick
    before = raft.leader.log_now_ms
    cluster.run(1_000)
    assert 950 <= raft.leader.log_now_ms - before <= 1_050
    cluster.now_ms += 60_000
    cluster.run(1_000)
    assert cluster.leader().id == "n1"
    assert 1_900 <= raft.leader.log_now_ms - before <= 2_200


def test_a_command_between_ticks_is_stamped_with_its_arrival_time(cluster):
    """leases-last: with the time of the last tick, a lease would expire before its holder expects it."""
    announce(cluster)
    propose(cluster, b"first")
    cluster.run(1_000)
    raft = cluster["n1"].raft
    clock_ms, tick_ms, longest_ms = raft.leader.log_now_ms, raft.now_ms, 3 * SETTINGS.heartbeat_ms // 2
    for since_tick_ms, stamp_ms in ((7, 7), (9, 9), (5, 9), (0, 9), (217, 217), (10_000, 217 + longest_ms)):
        index = cluster.input(
            cluster["n1"], lambda raft, at_ms=tick_ms + since_tick_ms: raft.propose((b"a",), 2, at_ms)
        )
        assert cluster["n1"].entry(index).time_ms == clock_ms + stamp_ms


def test_the_clock_of_a_new_leader_is_not_ahead_if_its_tick_comes_late(cluster):
    """leases-last: n2 takes over after 70 ms without a tick, right after the last entry of n1."""
    announce(cluster)
    propose(cluster, b"first")
    cluster.run(1_000)
    for node in cluster.nodes.values():
        cluster.tick(node)
    cluster.now_ms += 70
    cluster.input(cluster["n1"], lambda raft: raft.propose((b"a",), 2, cluster.now_ms))
    stamp_ms = cluster["n1"].entry(cluster["n1"].raft.log.last_index).time_ms
    cluster.settle()
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.settle()
    assert cluster["n2"].raft.leader is not None
    cluster.now_ms += 5
    cluster.tick(cluster["n2"])
    assert cluster["n2"].raft.leader.log_now_ms <= stamp_ms + 5


@pytest.mark.slow
@pytest.mark.parametrize(("crashes", "lost_ms"), [(False, 200), (True, 1_000)])
def test_the_lease_clock_of_an_idle_cluster_survives_a_leader_change(cluster, crashes, lost_ms):
    old = cluster["n1"]
    for _ in range(580):
        old.raft.applying.lease_ends_ms = 60_000  # the harness has no state machine that would report it
        cluster.run(10)
    old.raft.applying.lease_ends_ms = 60_000
    clock_ms, last = old.raft.leader.log_now_ms, old.raft.log.last_index
    assert last <= 7, "about one entry per second"
    if crashes:
        cluster.stop(old)
    else:
        cluster.input(old, lambda raft: raft.transfer_leadership("n2"))
    cluster.run(2_000)
    new = cluster.leader()
    assert new is not old
    assert clock_ms - lost_ms <= new.entry(new.raft.leader.term_start_index).time_ms <= clock_ms


def test_an_idle_cluster_without_leases_writes_nothing(cluster):
    last = cluster["n1"].raft.log.last_index
    cluster.run(5_000)
    assert cluster["n1"].raft.log.last_index == last


# ---- advancing the revision


def advance(cluster, revision):
    return cluster.input(cluster.leader(), lambda raft: raft.advance_revision(revision))


def test_the_revision_advances_only_at_level_4_and_one_change_at_a_time(cluster):
    announce(cluster, HIGHEST_LEVEL)
    with pytest.raises(ChangeRejected, match="finalize-upgrade"):
        advance(cluster, 50)
    finalize(cluster)
    assert advance(cluster, 50) is None
    cluster.settle()
    index = advance(cluster, 50)
    cluster.settle()
    assert advance(cluster, 40) == index
    assert [config.base_revision for config in config_entries(cluster["n3"])] == [0, 0, 50]


@pytest.mark.parametrize("rest", ['"revision": 0', '"revision": true', f'"revision": {2**52 + 1}', '"to": 5'])
def test_an_invalid_revision_is_refused(rest):
    with pytest.raises(ChangeRejected, match="`revision`"):
        requested_revision(f'{{"op": "advance-revision", {rest}}}'.encode())


@pytest.mark.parametrize("data", [b"", b"{", b"\xff"])
def test_a_membership_request_that_is_not_json_is_no_special_request(data):
    assert (is_finalize_upgrade(data), requested_revision(data)) == (False, None)
