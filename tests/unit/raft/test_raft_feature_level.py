"""Feature levels and the log clock. A level is enabled only when every member has announced support for it.

Safety rule: level-before-command.
"""

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, Cluster
from tests.unit.raft.membership_scenes import (
    add,
    ask,
    change_to,
    config_entries,
    elected_cluster,
    members,
)
from tests.wording import mentions
from zraft.messages import EntryKind
from zraft.protocol.levels import HIGHEST_LEVEL, LOWEST_LEVEL
from zraft.raft.change import ChangeRejected, is_finalize_upgrade, requested_revision

NEXT_LEVEL = HIGHEST_LEVEL + 1


def announce(cluster, level=NEXT_LEVEL, *names):
    """Make all nodes believe that `names` (default: all) support `level`."""
    for node in cluster.nodes.values():
        node.raft.levels |= dict.fromkeys(names or cluster.nodes, level)


def propose(cluster, *commands):
    return cluster.input(cluster.leader(), lambda raft: raft.propose(commands))


def finalize(cluster):
    """Ask the leader for the next level, as a later release would."""

    def begin(raft):
        try:
            return raft.finalize_upgrade()
        except ChangeRejected as refusal:
            return refusal

    for node in cluster.nodes.values():
        node.raft.settings = node.raft.settings._replace(level=NEXT_LEVEL)
    return cluster.input(cluster.leader(), begin)


def kinds(node):
    return [node.entry(index).kind for index in range(1, node.raft.log.last_index + 1)]


@pytest.fixture
def cluster():
    return elected_cluster(3)


@pytest.mark.parametrize("stored", range(1, LOWEST_LEVEL))
def test_a_leader_raises_a_stored_level_with_its_first_entry(stored):
    cluster = Cluster(3)
    cluster["n1"].raft.settings = SETTINGS._replace(bootstrap_level=stored)
    cluster.elect("n1")
    cluster.settle()
    propose(cluster, b"a")
    cluster.settle()
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.settle()
    for node in cluster.nodes.values():
        assert kinds(node) == [EntryKind.CONFIG, EntryKind.COMMAND, EntryKind.CONFIG]
        assert [config.level for config in config_entries(node)] == [stored, LOWEST_LEVEL]


def test_a_level_is_raised_in_a_joint_configuration_and_the_change_continues():
    cluster = Cluster(5)
    cluster["n1"].raft.settings = SETTINGS._replace(bootstrap_level=3)
    cluster.elect("n1")
    cluster.settle()
    cluster.drop = lambda packet: packet.receiver == "n1" and bool(members(cluster["n1"]).outgoing)
    ask(cluster, change_to("n2", "n3", "n4"))
    cluster.settle()
    cluster.stop(cluster["n1"])
    cluster.run(3_000)
    configs = [(config.level, bool(config.outgoing)) for config in config_entries(cluster["n2"])]
    assert configs[-3:] == [(3, True), (LOWEST_LEVEL, True), (LOWEST_LEVEL, False)]


def test_the_next_level_is_reached_only_on_request_and_once(cluster):
    announce(cluster)
    cluster.run(1_000)
    index = finalize(cluster)
    cluster.settle()
    assert finalize(cluster) == index
    assert [config.level for config in config_entries(cluster["n3"])] == [HIGHEST_LEVEL, NEXT_LEVEL]


def test_an_upgrade_is_not_finalized_while_a_member_is_old_or_down(cluster):
    announce(cluster, NEXT_LEVEL, "n1", "n3")
    assert str(finalize(cluster)).startswith("n2 runs an older version")
    announce(cluster)
    cluster.stop(cluster["n3"])
    cluster.run(1_000)
    assert str(finalize(cluster)).startswith("no response from n3")
    assert members(cluster["n1"]).level == HIGHEST_LEVEL


def test_learners_must_also_support_the_next_level():
    cluster = elected_cluster(3, "n4")
    announce(cluster, NEXT_LEVEL, "n1", "n2", "n3")
    ask(cluster, add("n4", learner=True))
    cluster.settle()
    assert str(finalize(cluster)).startswith("n4 runs an older version")


def test_a_new_leader_does_not_log_a_silent_member_as_outdated(cluster):
    del cluster["n2"].raft.levels["n3"]
    cluster.isolate("n3")
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.run(500)
    assert cluster.leader().id == "n2"
    assert not [note for note in cluster["n2"].notes if "older version" in note]


def test_an_outdated_member_gets_no_entries_until_it_is_upgraded(cluster):
    announce(cluster, 1, "n3")
    last = cluster["n3"].raft.log.last_index
    propose(cluster, b"b")
    cluster.run(1_000)
    assert cluster["n3"].raft.log.last_index == last
    words = f"n3 ... older version ... level {HIGHEST_LEVEL}"
    assert len([note for note in cluster["n1"].notes if mentions(note, words)]) == 1
    announce(cluster, HIGHEST_LEVEL, "n3")
    cluster.run(200)
    assert kinds(cluster["n3"]) == kinds(cluster["n1"])


def test_a_node_stops_on_an_unsupported_level(cluster):
    announce(cluster)
    finalize(cluster)
    cluster["n3"].raft.settings = SETTINGS
    cluster.settle()
    reason = f"uses feature level {NEXT_LEVEL} since entry 2, but this version supports only level {HIGHEST_LEVEL}"
    assert reason in cluster["n3"].stop_reason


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
        index = cluster.input(cluster["n1"], lambda raft, at_ms=tick_ms + since_tick_ms: raft.propose((b"a",), at_ms))
        assert cluster["n1"].entry(index).time_ms == clock_ms + stamp_ms


def test_the_clock_of_a_new_leader_is_not_ahead_if_its_tick_comes_late(cluster):
    """leases-last: n2 takes over after 70 ms without a tick, right after the last entry of n1."""
    announce(cluster)
    propose(cluster, b"first")
    cluster.run(1_000)
    for node in cluster.nodes.values():
        cluster.tick(node)
    cluster.now_ms += 70
    cluster.input(cluster["n1"], lambda raft: raft.propose((b"a",), cluster.now_ms))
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


@pytest.mark.slow
def test_an_idle_cluster_without_leases_writes_nothing(cluster):
    last = cluster["n1"].raft.log.last_index
    cluster.run(5_000)
    assert cluster["n1"].raft.log.last_index == last


# ---- advancing the revision


def advance(cluster, revision):
    return cluster.input(cluster.leader(), lambda raft: raft.advance_revision(revision))


def test_the_revision_advances_one_change_at_a_time(cluster):
    index = advance(cluster, 50)
    assert advance(cluster, 60) is None
    cluster.settle()
    assert advance(cluster, 40) == index
    assert [config.base_revision for config in config_entries(cluster["n3"])] == [0, 50]


@pytest.mark.parametrize("rest", ['"revision": 0', '"revision": true', f'"revision": {2**52 + 1}', '"to": 5'])
def test_an_invalid_revision_is_refused(rest):
    with pytest.raises(ChangeRejected, match="`revision`"):
        requested_revision(f'{{"op": "advance-revision", {rest}}}'.encode())


@pytest.mark.parametrize("data", [b"", b"{", b"\xff"])
def test_a_membership_request_that_is_not_json_is_no_special_request(data):
    assert (is_finalize_upgrade(data), requested_revision(data)) == (False, None)
