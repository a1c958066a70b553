"""How the log clock counts pauses of the leader, and what that means for the holder of a lease.

Safety rule: leases-last.
"""

from itertools import combinations
from random import Random

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, elected_cluster
from zraft.messages import EntryKind
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query
from zraft.protocol.levels import LEVEL_3
from zraft.protocol.txn_schema import Put, Transaction, fields_of_transaction
from zraft.raft.log_clock import MARGIN_MS, SHORT_PAUSE_MS, LogClock
from zraft.statemachine.machine import StateMachine

TICK_MS = SETTINGS.longest_tick_ms
LEASE, TTL_MS = 7, 1_000
PAUSES_MS = [13, TICK_MS + 1, 217, TICK_MS + SHORT_PAUSE_MS, TICK_MS + SHORT_PAUSE_MS + 1, 1_903, 61_007]


@pytest.mark.parametrize(
    ("passed_ms", "left_ms", "counted_ms"),
    [
        (TICK_MS + SHORT_PAUSE_MS, None, TICK_MS + SHORT_PAUSE_MS),
        (TICK_MS + SHORT_PAUSE_MS + 1, None, TICK_MS),
        (217, MARGIN_MS + 217, 217),
        (217, MARGIN_MS + 216, 216),
        (217, 91, TICK_MS),
        (TICK_MS - 1, 3, TICK_MS - 1),
        (-9, None, 0),
    ],
)
def test_how_much_of_an_interval_counts(passed_ms, left_ms, counted_ms):
    clock = LogClock(4_321, TICK_MS)
    clock.advance(90_017, 0)
    clock.advance(90_017 + passed_ms, 0 if left_ms is None else 4_321 + left_ms)
    assert clock.now_ms == 4_321 + counted_ms


def test_a_stale_reading_does_not_make_an_interval_count_twice():
    clock = LogClock(4_321, TICK_MS)
    for read_ms in (90_017, 90_054, 90_023, 90_061):
        clock.advance(read_ms, 0)
    assert clock.now_ms == 4_321 + 90_061 - 90_017


class Scene:
    """A single node, and a state machine with one session."""

    def __init__(self):
        self.cluster = elected_cluster(1)
        self.node = self.cluster["n1"]
        self.machine = StateMachine()
        self.number = 0
        _, self.session = self.propose(encode_command(0, 0, 0, Op.OPEN_SESSION))

    def apply(self):
        """Apply the new entries, report the lease expiries as the applier does, and return the last result."""
        self.cluster.settle()
        machine, result = self.machine, None
        for entry in self.node.applied[machine.last_applied :]:
            if entry.kind == EntryKind.COMMAND:
                result = decode_result(machine.apply(machine.last_applied + 1, entry.time_ms, entry.data))
            else:
                machine.skip(machine.last_applied + 1, entry.time_ms, LEVEL_3)
        self.node.raft.on_lease_expiries(machine.next_lease_expiry_ms or 0, machine.next_renewable_expiry_ms or 0)
        return result

    def propose(self, data):
        self.cluster.input(self.node, lambda raft: raft.propose([data], now_ms=self.cluster.now_ms))
        return self.apply()

    def do(self, op, *arguments):
        self.number += 1
        return self.propose(encode_command(self.session, self.number, self.number - 1, op, *arguments))

    def lock(self, lease):
        """Join the line for a lock under a new lease, and return whether that holds the lock."""
        self.do(Op.GRANT, lease, TTL_MS)
        self.do(Op.TRANSACTION, *fields_of_transaction(Transaction((), (Put(b"lock/%d" % lease, b"", lease),), ())))
        _, entries, *_ = decode_result(self.machine.query(encode_query(Query.RANGE, b"", None, 9, 1 << 20)))
        return len(entries) == 1

    def renew(self):
        code, (ttl_ms,), _ = self.do(Op.RENEW, (LEASE,))
        return (code, ttl_ms) == (ResultCode.OK, TTL_MS)

    def pause(self, duration_ms):
        self.cluster.now_ms += duration_ms

    def tick(self):
        self.cluster.tick()
        self.apply()

    def run(self, duration_ms):
        for left_ms in range(duration_ms, 0, -SETTINGS.heartbeat_ms):
            self.pause(min(left_ms, SETTINGS.heartbeat_ms))
            self.tick()


@pytest.fixture
def scene():
    return Scene()


@pytest.mark.slow
def test_a_busy_leader_loses_no_time_while_locks_are_held_and_other_delays_end(scene):
    assert scene.lock(LEASE)
    for ttl_ms in range(1_000, 9_000, 113):
        assert scene.do(Op.GRANT, 0, ttl_ms, True)[0] == ResultCode.OK
    before_ms = scene.machine.log_time_ms
    for _ in range(25):
        scene.run(120)
        scene.pause(217)
        scene.tick()
        assert scene.renew()
    assert scene.machine.log_time_ms - before_ms == 25 * 337


@pytest.mark.parametrize("pause_ms", PAUSES_MS)
@pytest.mark.parametrize("is_renewal", [False, True])
def test_a_lock_that_is_acquired_or_renewed_between_a_pause_and_the_next_tick_has_one_holder(
    scene, pause_ms, is_renewal
):
    if is_renewal:
        assert scene.lock(LEASE)
    scene.run(331)
    scene.pause(pause_ms)
    assert scene.renew() if is_renewal else scene.lock(LEASE)
    scene.tick()
    scene.run(TTL_MS - 1)
    assert not scene.lock(8), "the first holder still relies on its lease"
    scene.run(1)
    assert scene.machine.key_count == 1, "it does not end late either"


@pytest.mark.parametrize("pause_ms", PAUSES_MS)
@pytest.mark.parametrize("left_ms", [TICK_MS + 8, 667])
@pytest.mark.parametrize("ticks_first", [False, True])
def test_a_renewal_that_a_pause_has_held_up_succeeds(scene, pause_ms, left_ms, ticks_first):
    assert scene.lock(LEASE)
    scene.run(TTL_MS - left_ms)
    scene.pause(pause_ms)
    if ticks_first:
        scene.tick()
        scene.run(7)
    assert scene.renew()


def test_a_lease_without_renewals_expires_under_a_leader_that_is_always_late(scene):
    assert scene.lock(LEASE)
    for _ in range(8):  # the last four count as one tick each
        scene.pause(217)
        scene.tick()
    assert scene.machine.key_count == 0


def test_a_pause_before_a_transfer_does_not_count_on_the_successor(cluster):
    """The last tick of n2 is older than the last entry of n1, and so is a tick that it has yet to handle."""
    old, new = cluster["n1"], cluster["n2"]
    stale_ms = cluster.now_ms + 3
    cluster.now_ms += 217
    index = cluster.input(old, lambda raft: raft.propose([b"a"], now_ms=cluster.now_ms))
    cluster.input(old, lambda raft: raft.transfer_leadership("n2"))
    cluster.settle()
    cluster.input(new, lambda raft: raft.tick(stale_ms, cluster.now_ms))
    cluster.now_ms += 11
    cluster.tick(new)
    assert new.raft.leader.log_now_ms == old.entry(index).time_ms + 11


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_a_deposed_leader_does_not_bring_back_its_clock(cluster, by_snapshot):
    old = cluster["n1"]
    cluster.run(730)  # the followers know nothing of this time
    cluster.isolate("n1")
    cluster.propose(old, b"never committed")
    assert cluster.run(2_000, until=lambda: any(node is not old for node in cluster.leaders()))
    new = next(node for node in cluster.leaders() if node is not old)
    cluster.input(new, lambda raft: raft.propose([b"a grant"], now_ms=cluster.now_ms))
    cluster.settle()
    granted = new.applied[-1]
    assert granted.time_ms < old.raft.log.last_time_ms
    if by_snapshot:
        cluster.take_snapshot(new)
        cluster.settle()
        old.disk.save(new.disk.snapshots[-1])
        cluster.report_saved(old)
        cluster.settle()
    cluster.heal()
    cluster.run(110)
    cluster.input(new, lambda raft: raft.transfer_leadership("n1"))
    cluster.settle()
    assert old.raft.leader.log_now_ms == granted.time_ms


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_the_clock_never_outruns_real_time(cluster, seed):
    rng = Random(seed)
    stamps = []  # (log time, real time) of each command
    for _ in range(120):
        leader = cluster.leader()
        tick_ms = cluster.now_ms
        cluster.now_ms += rng.choice([0, 1, 7, *PAUSES_MS])
        leader.raft.on_lease_expiries(0, rng.choice([0, leader.raft.leader.log_now_ms + rng.randrange(900)]))
        action = rng.choice(["tick", "propose", "propose", "transfer"])
        if action == "tick":
            cluster.input(leader, lambda raft, at_ms=tick_ms: raft.tick(at_ms, cluster.now_ms))
        elif action == "transfer":
            cluster.input(leader, lambda raft: raft.transfer_leadership(""))
        else:
            index = cluster.input(leader, lambda raft: raft.propose([b"a"], now_ms=cluster.now_ms))
            stamps.append((leader.entry(index).time_ms, cluster.now_ms))
        cluster.settle()
    assert stamps[-1][0] > 3_000
    for (log_ms, real_ms), (later_log_ms, later_real_ms) in combinations(stamps, 2):
        assert 0 <= later_log_ms - log_ms <= later_real_ms - real_ms
