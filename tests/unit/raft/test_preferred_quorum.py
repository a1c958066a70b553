"""Which followers a leader asks and sends entries first."""

from tests.unit.raft.cluster_harness import SETTINGS, Cluster, led
from zraft.messages import AppendEntries, Heartbeat
from zraft.raft import Address, Membership, Role
from zraft.raft.preferred_quorum import SLOWER_TIMES, PreferredQuorum

EACH_MS = 2  # from one write to the next
THREE, FIVE = (Membership(1, {f"n{n}": Address(f"c{n}", f"p{n}") for n in range(1, size + 1)}) for size in (3, 5))


def after_answers(quorum, *answers, members=THREE, held=1):
    """The fast quorum once these followers have answered a heartbeat, in this order."""
    for peer in answers:
        quorum.on_answer(peer, held, quorum.heartbeat_round)
    quorum.on_heartbeat("n1", members, quorum.heartbeat_round + 1, 1)
    return quorum.members


# ---- who is quick --------------------------------------------------------------------------------------------------


def test_the_first_to_answer_that_are_a_quorum_with_the_leader_are_the_fast_quorum():
    assert after_answers(PreferredQuorum(50, 1), "n3", "n2") == ("n3",)
    assert after_answers(PreferredQuorum(50, 1), "n4", "n2", "n5", "n3", members=FIVE) == ("n4", "n2")


def test_it_is_unknown_if_no_quorum_answered():
    assert after_answers(PreferredQuorum(50, 1), "n4", members=FIVE) == ()


def test_a_learner_is_none_of_it():
    learning = THREE._replace(voters={name: THREE.voters[name] for name in ("n1", "n2")}, learners=THREE.voters)
    assert after_answers(PreferredQuorum(50, 1), "n3", "n2", members=learning) == ("n2",)


def test_others_replace_it_when_they_were_quicker_a_few_times_in_a_row():
    quorum = PreferredQuorum(50, 1)
    after_answers(quorum, "n3", "n2")
    for _ in range(2):
        for _ in range(SLOWER_TIMES - 1):
            assert after_answers(quorum, "n2", "n3") == ("n3",)
        assert after_answers(quorum, "n3", "n2") == ("n3",)
    for _ in range(SLOWER_TIMES):
        after_answers(quorum, "n2", "n3")
    assert quorum.members == ("n2",)


def test_others_replace_it_at_once_when_it_did_not_answer():
    quorum = PreferredQuorum(50, 1)
    after_answers(quorum, "n3", "n2")
    assert after_answers(quorum, "n2") == ("n2",)


def test_an_answer_to_an_older_heartbeat_or_without_all_entries_does_not_count():
    quorum = PreferredQuorum(50, 1)
    after_answers(quorum)
    quorum.on_answer("n3", 1, quorum.heartbeat_round - 1)
    assert after_answers(quorum, "n2", held=0) == ()


# ---- reads ---------------------------------------------------------------------------------------------------------


def with_fast_n3():
    """n1 leads, and n3 answers first."""
    cluster = led()
    cluster["n1"].raft.leader.preferred_quorum.members = ("n3",)
    return cluster


def asked(cluster):
    return {packet.receiver for packet in cluster.network if type(packet.message) is Heartbeat}


def test_a_round_of_reads_asks_the_fast_quorum_alone():
    cluster = with_fast_n3()
    cluster.read(cluster["n1"], "r")
    assert asked(cluster) == {"n3"}
    cluster.settle()
    assert cluster["n1"].answers


def test_with_other_members_all_are_asked():
    cluster = with_fast_n3()
    cluster.reconfigure(cluster["n1"], cluster["n1"].raft.membership.voters)
    cluster.network.clear()
    cluster.read(cluster["n1"], "r")
    assert asked(cluster) == {"n2", "n3"}


def test_if_the_fast_quorum_is_silent_all_are_asked_soon_and_then_another_is_the_fast_quorum():
    cluster = with_fast_n3()
    leader = cluster["n1"]
    cluster.isolate("n3")
    cluster.read(leader, "r")
    began_ms, delay_ms = cluster.now_ms, leader.raft.leader.preferred_quorum.delay_ms
    while not leader.answers and cluster.now_ms < began_ms + 100:
        cluster.now_ms += leader.raft.tick_ms
        cluster.tick(leader)
        cluster.settle()
    assert leader.answers and cluster.now_ms - began_ms <= 2 * delay_ms < SETTINGS.heartbeat_ms
    cluster.run(2 * SETTINGS.heartbeat_ms)
    assert leader.raft.leader.preferred_quorum.members == ("n2",)


def test_the_clock_is_looked_at_often_only_while_there_are_reads():
    cluster = with_fast_n3()
    raft = cluster["n1"].raft
    assert raft.tick_ms == SETTINGS.heartbeat_ms
    cluster.read(cluster["n1"], "r")
    cluster.settle()
    assert raft.tick_ms == raft.leader.preferred_quorum.delay_ms == SETTINGS.heartbeat_ms // 5
    cluster.run(3 * SETTINGS.heartbeat_ms)
    assert raft.tick_ms == SETTINGS.heartbeat_ms


# ---- entries that follow each other closely ------------------------------------------------------------------------


def write(cluster, count=1):
    """One after the other, each when the one before is committed, and that within `EACH_MS`."""
    leader = cluster.leader()
    for _ in range(count):
        cluster.propose(leader, b"x")
        cluster.settle()
        cluster.now_ms += EACH_MS
        if cluster.now_ms >= leader.raft.now_ms + leader.raft.tick_ms:
            cluster.tick()
            cluster.settle()


def in_series(size=3):
    cluster = Cluster(size)
    leader = cluster.elect("n1")
    write(cluster, 6 * SETTINGS.heartbeat_ms // EACH_MS)
    quorum = leader.raft.leader.preferred_quorum
    assert len(quorum.members) == len(quorum.batched) == size // 2
    return cluster, leader, quorum


def appends(cluster):
    """Receiver -> how many entries each message brought it. Forgets them."""
    sent = {}
    for packet in cluster.sent:
        if type(packet.message) is AppendEntries:
            sent.setdefault(packet.receiver, []).append(len(packet.message.entries))
    cluster.sent.clear()
    return sent


def test_batched_followers_get_together_what_the_fast_quorum_got_one_by_one():
    cluster, _, quorum = in_series()
    (quick,), (other,) = quorum.members, quorum.batched
    cluster.sent.clear()
    count = SETTINGS.heartbeat_ms // EACH_MS
    write(cluster, count)
    sent = appends(cluster)
    assert sent[quick] == [1] * count
    assert len(sent[other]) <= SETTINGS.heartbeat_ms // quorum.delay_ms + 1
    assert sum(sent[other]) >= count - quorum.delay_ms // EACH_MS


def test_a_write_now_and_then_goes_to_all_at_once():
    cluster, leader, _ = in_series()
    cluster.run(2 * SETTINGS.heartbeat_ms)
    cluster.sent.clear()
    cluster.propose(leader, b"x")
    assert appends(cluster) == {"n2": [1], "n3": [1]}
    assert leader.raft.tick_ms == SETTINGS.heartbeat_ms


def test_if_the_fast_quorum_fails_a_write_takes_a_little_longer_and_then_it_is_another():
    cluster, leader, quorum = in_series()
    (quick,), (other,) = quorum.members, quorum.batched
    cluster.isolate(quick)
    last = cluster.propose(leader, b"x")
    began_ms = cluster.now_ms
    cluster.settle()
    while leader.raft.commit_index < last:
        cluster.now_ms += 1
        if cluster.now_ms >= leader.raft.now_ms + leader.raft.tick_ms:
            cluster.tick(leader)
            cluster.settle()
    assert cluster.now_ms - began_ms <= quorum.delay_ms
    write(cluster, 3 * SETTINGS.heartbeat_ms // EACH_MS)
    assert quorum.members == (other,)


def test_a_follower_that_answers_first_but_stores_last_is_not_quick():
    """A follower with a slow disk: its heartbeats come at once, what it holds durably comes late."""
    cluster, leader, quorum = in_series()
    slow = quorum.members[0]
    for _ in range((SLOWER_TIMES + 2) * SETTINGS.heartbeat_ms // EACH_MS):
        cluster.propose(leader, b"x")
        cluster[slow].disk.stalled = True
        cluster.settle()
        cluster.now_ms += EACH_MS
        if cluster.now_ms >= leader.raft.now_ms + leader.raft.tick_ms:
            cluster.tick()
            cluster.settle()
        cluster[slow].disk.stalled = False
        cluster.settle()
    assert leader.raft.role is Role.LEADER
    assert quorum.members != (slow,)
