"""Every step that has a deadline finishes while disks stay slow and links stay long. The times are virtual."""

import pytest

from tests.sampling import sampled
from tests.simulation.slow_scene import REGIONS, VALUE, SlowScene
from zraft.client import requests
from zraft.raft import applying
from zraft.sim.checks.availability import raft_of
from zraft.storage.log.segment import segment_numbers, segment_path

pytestmark = pytest.mark.slow

three_and_five = pytest.mark.parametrize("nodes", sampled([3, 5], every=2))


@pytest.fixture(autouse=True)
def short_tail(monkeypatch):
    """A few megabytes must be enough to make the leader read its log from the disk."""
    monkeypatch.setattr(applying, "KEEP_TAIL_BYTES", 1 << 20)


def failover_ms(seed, nodes, sync_ms, round_trip_ms=0, is_one_slow=False):
    scene = SlowScene(seed, nodes=nodes)
    scene.slow_down(sync_ms, round_trip_ms, [scene.pick("follower").name] if is_one_slow else ())
    scene.pick("leader").crash(power=False)
    return scene.ms_until(scene.leader)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(("sync_ms", "is_one_slow"), [(0, False), (250, False), (800, False), (500, True)])
def test_a_failover_takes_a_timeout_and_four_syncs(nodes, sync_ms, is_one_slow):
    times_ms = sorted(failover_ms(seed, nodes, sync_ms, is_one_slow=is_one_slow) for seed in range(5))
    assert times_ms[2] < 300 + 4 * sync_ms


@three_and_five
def test_a_failover_ends_on_long_links_with_the_default_timeouts(nodes):
    times_ms = sorted(failover_ms(seed, nodes, sync_ms=50, round_trip_ms=220) for seed in range(3))
    assert times_ms[1] < 8_000


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_a_whole_cluster_restarts_on_slow_disks(nodes):
    scene = SlowScene(nodes=nodes)
    scene.slow_down(sync_ms=600)
    for machine in scene.machines.values():
        machine.crash(power=True)
        machine.start()
    assert scene.ms_until(scene.leader) < 15_000


@three_and_five
def test_a_follower_catches_up_by_the_log_under_steady_writes(nodes):
    scene = SlowScene(nodes=nodes)
    follower = scene.pick("follower")
    follower.crash(power=False)
    scene.fill(megabytes=6)
    scene.slow_down(sync_ms=80)
    follower.start()
    scene.keep_writing(VALUE, interval_ms=20)
    scene.ms_to_catch_up(follower, within_ms=10_000)
    assert not raft_of(follower).snapshot.index


@three_and_five
@pytest.mark.parametrize(
    ("timeouts", "sync_ms", "round_trip_ms", "limit_ms"),
    [
        pytest.param(REGIONS, 0, 300, 8_000, id="regions"),
        pytest.param({}, 0, 150, 7_000, id="default timeouts", marks=pytest.mark.thorough),
        pytest.param(REGIONS, 30, 250, 12_000, id="slow disks and writes", marks=pytest.mark.thorough),
    ],
)
def test_a_far_member_catches_up_by_a_snapshot(nodes, timeouts, sync_ms, round_trip_ms, limit_ms):
    scene = SlowScene(nodes=nodes, **timeouts)
    scene.fill(megabytes=8)
    scene.compact()
    member = scene.start_spare()
    scene.slow_down(sync_ms)
    scene.slow_down(sync_ms, round_trip_ms, [member.name])
    scene.limit_uplinks(megabits=100)
    if sync_ms:
        scene.keep_writing(VALUE, interval_ms=20)
    scene.add(member, learner=True)
    scene.ms_to_catch_up(member, within_ms=limit_ms)
    assert raft_of(member).snapshot.index


@pytest.mark.parametrize(("is_compacted", "megabits"), [(True, 2), (True, 4), (False, 16)])
def test_a_catch_up_leaves_room_for_heartbeats_on_a_slow_uplink(is_compacted, megabits):
    scene = SlowScene()
    scene.fill(megabytes=1 if is_compacted else 4)
    if is_compacted:
        scene.compact()
    member, term = scene.start_spare(), scene.raft.current_term
    scene.slow_down(round_trip_ms=20)
    scene.limit_uplinks(megabits)
    scene.add(member, learner=True)
    scene.ms_to_catch_up(member, within_ms=12_000)
    assert scene.raft.current_term == term


@pytest.fixture(params=["slow disks", pytest.param("regions", marks=pytest.mark.thorough)])
def busy(request):
    """A slow cluster under steady writes, none of which may fail."""
    is_far = request.param == "regions"
    scene = SlowScene(**REGIONS if is_far else {})
    scene.spare = scene.start_spare()
    scene.slow_down(200, 150 if is_far else 0, scene.machines)
    outcomes = scene.keep_writing()
    scene.run_for(2_000)
    yield scene
    count = len(outcomes)
    scene.run_until(lambda: len(outcomes) > count + 10, 10_000)
    assert not [error for _, error in outcomes if error]


def test_leadership_is_transferred(busy):
    for _ in range(2):
        successor, term = busy.pick("follower"), busy.raft.current_term
        busy.call(requests.transfer_leadership(successor.name))
        assert (busy.raft.id, busy.raft.current_term) == (successor.name, term + 1)


def test_a_member_as_slow_as_the_others_is_promoted(busy):
    busy.add(busy.spare, learner=False)
    assert busy.ms_until(lambda: raft_of(busy.spare).is_voter) < 8_000


def test_a_damaged_member_is_repaired(busy):
    follower = busy.pick("follower")
    store_id = raft_of(follower).store_id
    follower.crash(power=False)
    directory = f"/{follower.name}"
    for number in segment_numbers(follower.disk.list_directory(directory)):
        follower.disk.damage(segment_path(directory, number), None)
    busy.cluster.invariants.disk_models[follower.name].is_damaged = True
    follower.start()
    busy.run_until(lambda: (raft := raft_of(follower)) and raft.store_id != store_id and raft.is_voter, 30_000)


def test_a_rolling_restart(busy):
    leader = busy.pick("leader")
    for name in (*busy.raft.peers, leader.name):
        machine = busy.machines[name]
        machine.process.stop("a rolling restart")
        busy.run_until(lambda machine=machine: machine.process is None)
        busy.ms_to_catch_up(machine, within_ms=10_000)  # the simulator restarts it
    assert busy.pick("leader") is not leader
