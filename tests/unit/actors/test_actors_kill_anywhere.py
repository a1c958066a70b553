"""Killing any actor at any kill point loses no acknowledged write, and the node recovers.

Three simulated nodes run the real actors, supervisors and client core. Each run uses a different kill point. The
simulator checks its invariants throughout, and the client history must be linearizable.

Snapshots are taken every few entries and sent in tiny chunks, so that kills interrupt them.
"""

from functools import partial
from random import Random

import pytest

from tests.sampling import sampled
from tests.unit.actors.kill_points import is_back, kill, kill_at_each_place, time_for
from tests.unit.actors.simulated import (
    ACTORS,
    NEVER_MS,
    OPTIONS,
    Scene,
    ScriptedClient,
    actor,
    incarnations,
    process_of,
    tiny_chunks,
)
from zraft.actors.election_timer import ElectionTimer
from zraft.client import requests
from zraft.flow import limits
from zraft.messages import Arm, CpuSample
from zraft.sim.network import SimNetwork

pytestmark = pytest.mark.slow

THOROUGH = pytest.mark.thorough
REPETITION = pytest.mark.repetition
LONG = pytest.mark.long
SERVES_AGAIN_MS = 1_000
ROLES = ("leader", "follower")
ALL_ONCE = dict.fromkeys(ACTORS, 1)


@pytest.fixture(autouse=True)
def chunks():
    with tiny_chunks():
        yield


def serve_and_check(scene, writes=8):
    """Check that writes succeed, every node reports its status, and all invariants hold."""
    scene.serve(writes)
    scene.run_until(lambda: all(each.process and each.process.actor("frontend") for each in scene.machines.values()))
    asker = ScriptedClient(scene.cluster)
    for name in scene.machines:
        asker.ask(requests.status(), node=name)
    scene.run_until(lambda: len(asker.answers) == len(scene.machines))
    assert {report["node"]: set(report["actors"]) for report, _ in asker.answers} == dict.fromkeys(
        scene.machines, {*ACTORS}
    )
    scene.finish()


def under_load(name, role, seed):
    scene = Scene(f"{name} {role} {seed}").begin()
    return scene, scene.pick(role)


def kill_under_load(role, name, kill_points):
    scene, machine = under_load(name, role, kill_points)
    kill(scene, machine, name, kill_points)
    check_recovery(scene, machine, name)


def check_recovery(scene, machine, name):
    serve_and_check(scene)
    assert incarnations(machine) == {**ALL_ONCE, name: 2}
    assert scene.longest_gap_ms() < SERVES_AGAIN_MS


@pytest.mark.sample
@pytest.mark.parametrize(
    "places",
    [
        (3,),
        pytest.param((0, 6), marks=THOROUGH),
        pytest.param((1, 2, 4, 5, 7, 8, 13, 29, 47), marks=REPETITION),
    ],
)
@pytest.mark.parametrize("role", sampled(ROLES, ["leader"]))
@pytest.mark.parametrize("name", sampled(ACTORS, every=2))
def test_kill_at_kill_points_under_load(name, role, places):
    if (name, role) == ("election_timer", "follower"):
        places = places[:3]  # the later ones all precede a sample, and are a second apart
    for kill_points in places:
        kill_under_load(role, name, kill_points)


@pytest.mark.long
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("name", [name for name in ACTORS if name != "election_timer"])
def test_kill_at_each_place_under_load(name, role):
    for scene, machine in kill_at_each_place(partial(under_load, name, role), name, 250, seeds=range(4)):
        check_recovery(scene, machine, name)


@THOROUGH
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize(("method", "kind"), [("send", CpuSample), ("on_arm", Arm)])
def test_kill_the_timer_at_its_rare_kill_points(role, method, kind, monkeypatch):
    """All its other kill points precede a Tick, so counting them would simulate minutes to repeat one case."""
    original, victim = getattr(ElectionTimer, method), None

    def die_before(timer, *arguments):
        if timer is victim and isinstance(arguments[-1], kind):
            timer.context.kill(0)
            timer.context.kill_point()
        original(timer, *arguments)

    monkeypatch.setattr(ElectionTimer, method, die_before)
    scene = Scene(f"{method} {role}").begin()
    machine = scene.pick(role)
    victim = actor(machine, "election_timer")
    actor(machine, "consensus").phase.ticks.interval_ms = 0  # so it sends Arm after the next tick
    scene.run_until(lambda: is_back(machine, "election_timer"))
    check_recovery(scene, machine, "election_timer")


@pytest.mark.parametrize(
    "places", [(3,), pytest.param((0, 6), marks=THOROUGH), pytest.param(range(9, 30, 3), marks=REPETITION)]
)
@pytest.mark.parametrize("role", ROLES)
def test_kill_between_the_parts_of_a_message(role, places, monkeypatch):
    monkeypatch.setattr(SimNetwork, "_draw_usual_us", lambda network: 200)  # parts come in order, over one connection
    monkeypatch.setattr(limits, "LARGE_MESSAGE_BYTES", 0)
    monkeypatch.setattr(limits, "MIN_PART_WINDOW", 80)
    for kill_points in places:
        kill_under_load(role, "transport", kill_points)


@pytest.mark.parametrize(
    "places", [(2,), pytest.param((0, 1, 3), marks=THOROUGH), pytest.param(range(4, 12), marks=REPETITION)]
)
@pytest.mark.parametrize("name", sampled(ACTORS, every=2))
def test_kill_at_each_kill_point_of_the_first_incarnation(name, places):
    """The kill happens during startup, before there is a leader, a cluster ID or a full set of actors."""
    for kill_points in places:
        scene = Scene(f"{name} {kill_points}", OPTIONS._replace(start_spread_us=300_000))
        machine = scene.machines["n1"]
        machine.kill_at_start[name] = kill_points
        scene.begin()
        scene.run_until(lambda machine=machine: is_back(machine, name), within_ms=time_for(name, kill_points))
        serve_and_check(scene)


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    "seeds", [range(1), pytest.param(range(1, 8), marks=REPETITION), pytest.param(range(8, 30), marks=LONG)]
)
@pytest.mark.parametrize("role", sampled(ROLES, ["leader"]))
@pytest.mark.parametrize(
    "name", sampled([name for name in ACTORS if name != "election_timer"], ["consensus", "applier"])
)
def test_kill_while_another_recovers(name, role, seeds):
    """Two actors crash together or in succession, so each recovery involves another restarted actor."""
    for seed in seeds:
        rng = Random(f"{name} {role} {seed}")
        scene = Scene(f"two {name} {role} {seed}").begin()
        machine = scene.pick(role)
        second = rng.choice(ACTORS)
        machine.kill_at_start |= {name: rng.randrange(6), second: rng.randrange(6)}
        process_of(machine).ask_kill(name, rng.randrange(30))
        process_of(machine).ask_kill(second, rng.randrange(8))
        scene.run_until(lambda machine=machine: is_back(machine, name))
        serve_and_check(scene, writes=30)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "seeds", [range(1), pytest.param(range(1, 10), marks=REPETITION), pytest.param(range(10, 30), marks=LONG)]
)
def test_kills_during_elections(seeds):
    """Even if candidates and voters lose their memory, each term has at most one leader and one vote per node."""
    for seed in seeds:
        rng = Random(f"elections {seed}")
        scene = Scene(f"elections {seed}").begin()
        for _ in range(8):
            leader = scene.leader()
            for machine in scene.machines.values():
                if machine is leader:
                    process_of(machine).ask_kill("consensus", 0)
                elif rng.random() < 0.7:
                    name = rng.choice(("consensus", "consensus", "log_writer", "transport"))
                    process_of(machine).ask_kill(name, rng.randrange(60))
            scene.run_for(rng.randrange(100, 400))
        scene.pick("leader")
        serve_and_check(scene)


SNAPSHOT_ACTORS = ("consensus", "log_writer", "snapshot_writer", "applier", "transport")


def away_too_long(seed):
    """Reconnect a follower whose missing entries were compacted everywhere. Return (scene, leader, follower)."""
    scene = Scene(seed).begin()
    away = scene.pick("follower")
    scene.cut_off(away)
    others = [machine for machine in scene.machines.values() if machine is not away]
    last = actor(away, "consensus").raft.log.last_index
    scene.run_until(lambda: all(actor(machine, "log_writer").log.base[0] > last for machine in others))
    scene.cluster.network.heal()
    return scene, scene.pick("leader"), away


def during_a_transfer(name, end, seed):
    scene, leader, away = away_too_long(f"{name} {end} {seed}")
    return scene, leader if end == "sender" else away


def test_a_node_that_was_away_too_long_gets_a_snapshot():
    scene, leader, away = away_too_long("snapshot")
    had = actor(away, "consensus").raft.log.last_index
    assert actor(leader, "log_writer").log.base[0] > 0, "segments were removed"
    scene.run_until(lambda: actor(away, "consensus").raft.log.base_index > had)
    assert actor(away, "consensus").raft.snapshot.index > had
    serve_and_check(scene)
    assert actor(away, "log_writer").log.base[0] > had
    assert all(incarnations(machine) == ALL_ONCE for machine in scene.machines.values())


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    "places",
    [
        pytest.param((0, 8, 16), marks=THOROUGH),
        pytest.param((2, 4, 6, 10, 12, 14, 18, 20, 22, 31, 47), marks=REPETITION),
    ],
)
@pytest.mark.parametrize("end", ["sender", "receiver"])
@pytest.mark.parametrize("name", SNAPSHOT_ACTORS)
def test_kill_while_a_snapshot_is_installed(name, end, places):
    for kill_points in places:
        scene, machine = during_a_transfer(name, end, kill_points)
        kill(scene, machine, name, kill_points)
        serve_and_check(scene)


@pytest.mark.long
@pytest.mark.parametrize("end", ["sender", "receiver"])
@pytest.mark.parametrize("name", SNAPSHOT_ACTORS)
def test_kill_at_each_place_while_a_snapshot_is_installed(name, end):
    for scene, _ in kill_at_each_place(partial(during_a_transfer, name, end), name, 150, seeds=range(4)):
        serve_and_check(scene)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "seeds", [range(1), pytest.param(range(1, 12), marks=REPETITION), pytest.param(range(12, 50), marks=LONG)]
)
def test_kills_of_many_while_a_snapshot_is_installed(seeds):
    for seed in seeds:
        rng = Random(f"install {seed}")
        scene, leader, away = away_too_long(f"many {seed}")
        for _ in range(4):
            process_of(rng.choice((leader, away))).ask_kill(rng.choice(SNAPSHOT_ACTORS), rng.randrange(40))
            scene.run_for(rng.randrange(25))
        serve_and_check(scene)


@pytest.mark.parametrize("role", sampled(ROLES, ["follower"]))
@pytest.mark.parametrize("name", sampled(ACTORS, ["consensus", "log_writer"]))
def test_a_failed_thread_is_restarted_with_its_actor(name, role):
    scene = Scene(f"thread {name}").begin()
    machine = scene.pick(role)
    process_of(machine).end_thread(name)
    scene.run_until(lambda: is_back(machine, name))
    serve_and_check(scene)
    assert incarnations(machine) == {**ALL_ONCE, name: 2}


def test_a_clean_shutdown_transfers_leadership():
    scene = Scene("clean end").begin()
    machine = scene.pick("leader")
    supervisor = process_of(machine).supervisor
    process_of(machine).stop("SIGTERM")
    scene.run_until(lambda: machine.process is None)
    assert (supervisor.exit_status, supervisor.exit_reason) == (0, "SIGTERM")
    scene.serve(20)
    assert scene.longest_gap_ms() < 500, "the transfer avoids an election timeout"
    serve_and_check(scene)


def test_a_disk_failure_stops_only_its_own_node():
    scene = Scene("broken disk", OPTIONS._replace(snapshot_entries=NEVER_MS)).begin()  # so that the log is written
    machine = scene.pick("leader")
    supervisor = process_of(machine).supervisor
    machine.disk.failing_syncs = 1
    scene.run_until(lambda: machine.process is None)
    assert supervisor.exit_status == 1
    assert "log_writer" in supervisor.exit_reason and "check the disk" in supervisor.exit_reason
    scene.serve(20)
    serve_and_check(scene)


def test_a_full_disk_causes_only_a_leader_change():
    scene = Scene("full disk").begin()
    machine = scene.pick("leader")
    machine.disk.full_until_us, machine.disk.full_for_overwrites = 1 << 62, True
    scene.run_until(lambda: scene.leader() not in (None, machine))
    scene.serve(20)
    assert incarnations(machine) == ALL_ONCE
    serve_and_check(scene)
