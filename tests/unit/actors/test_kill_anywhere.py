"""Any one actor may be killed at any of its kill points: nothing acknowledged is lost, and the node serves again.

Three simulated nodes with the real actors, supervisors and client core. A run is one kill; the kill point moves on by
one from run to run. The invariants of the simulator watch every run, and the history of the clients is judged.

Snapshots are taken every few entries and travel in tiny pieces, so that every kill happens amid them.
"""

from random import Random

import pytest

from tests.unit.actors.simulated import (
    ACTORS,
    NEVER_MS,
    OPTIONS,
    Asker,
    Scene,
    actor,
    incarnations,
    process_of,
    tiny_pieces,
)
from zraft.actors import transport
from zraft.client import requests
from zraft.sim.network import Network
from zraft.wire import parts

pytestmark = pytest.mark.slow

THOROUGH = pytest.mark.thorough
LONG = (pytest.mark.long, pytest.mark.timeout(900))
SERVES_AGAIN_MS = 1_000
ROLES = ("leader", "follower")
ALL_ONCE = dict.fromkeys(ACTORS, 1)


@pytest.fixture(autouse=True)
def pieces():
    with tiny_pieces():
        yield


def serve_and_check(scene, writes=8):
    """More writes are acknowledged, every node tells its status, and everything is as it should be."""
    scene.serve(writes)
    scene.run_until(lambda: all(each.process and each.process.actor("frontend") for each in scene.machines.values()))
    asker = Asker(scene.cluster)
    for name in scene.machines:
        asker.ask(requests.status(), node=name)
    scene.run_until(lambda: len(asker.answers) == len(scene.machines))
    assert {report["node"]: set(report["actors"]) for report, _ in asker.answers} == dict.fromkeys(
        scene.machines, {*ACTORS}
    )
    scene.finish()


def is_back(machine, name, incarnation=2):
    return incarnations(machine)[name] >= incarnation and actor(machine, name) is not None


def kill_under_load(role, name, kill_points):
    scene = Scene(f"{name} {role} {kill_points}").begin()
    machine = scene.pick(role)
    process_of(machine).ask_kill(name, kill_points)
    scene.run_until(lambda: is_back(machine, name))
    serve_and_check(scene)
    assert incarnations(machine) == {**ALL_ONCE, name: 2}
    assert scene.longest_gap_ms() < SERVES_AGAIN_MS


@pytest.mark.parametrize(
    "places",
    [
        (0, 1, 3, 6, 13),
        pytest.param((2, 4, 5, 7, 8, 29, 47), marks=THOROUGH),
        pytest.param(range(10, 250), marks=LONG),
    ],
)
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("name", ACTORS)
def test_kill_at_kill_points_under_load(name, role, places):
    for kill_points in places:
        kill_under_load(role, name, kill_points)


@pytest.mark.parametrize("role", ROLES)
def test_kill_between_the_parts_of_a_message(role, monkeypatch):
    monkeypatch.setattr(Network, "_draw_usual_us", lambda network: 200)  # parts come in order, over one connection
    monkeypatch.setattr(transport, "LARGE_BYTES", 0)
    monkeypatch.setattr(parts, "LARGE_BYTES", 0)
    monkeypatch.setattr(parts, "LEAST_WINDOW_BYTES", 80)
    for kill_points in range(0, 30, 3):
        kill_under_load(role, "transport", kill_points)


@pytest.mark.parametrize("name", ACTORS)
def test_kill_at_each_kill_point_of_the_first_incarnation(name):
    """From the very start: no leader, no cluster id, half of the actors not there yet."""
    for kill_points in range(12):
        scene = Scene(f"{name} {kill_points}")
        machine = scene.machines["n1"]
        machine.kill_at_start[name] = kill_points
        scene.begin()
        scene.run_until(lambda machine=machine: is_back(machine, name))
        serve_and_check(scene)


@pytest.mark.parametrize(
    "seeds", [range(4), pytest.param(range(4, 8), marks=THOROUGH), pytest.param(range(8, 200), marks=LONG)]
)
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("name", ("consensus", "log_writer", "snapshot_writer", "applier", "transport", "frontend"))
def test_kill_while_another_recovers(name, role, seeds):
    """Two deaths at once or one after the other, in any order: each restart meets a neighbour that is new as well."""
    for seed in seeds:
        dice = Random(f"{name} {role} {seed}")
        scene = Scene(f"two {name} {role} {seed}").begin()
        machine = scene.pick(role)
        second = dice.choice(ACTORS)
        machine.kill_at_start |= {name: dice.randrange(6), second: dice.randrange(6)}
        process_of(machine).ask_kill(name, dice.randrange(30))
        process_of(machine).ask_kill(second, dice.randrange(8))
        scene.run_until(lambda machine=machine: is_back(machine, name))
        serve_and_check(scene, writes=30)


@pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 200), marks=LONG)])
def test_kills_during_elections(seeds):
    """Candidates and voters forget everything but what is on their disks: still no two votes, no two leaders a term."""
    for seed in seeds:
        dice = Random(f"elections {seed}")
        scene = Scene(f"elections {seed}").begin()
        for _ in range(8):
            leader = scene.leader()
            for machine in scene.machines.values():
                if machine is leader:
                    process_of(machine).ask_kill("consensus", 0)
                elif dice.random() < 0.7:
                    name = dice.choice(("consensus", "consensus", "log_writer", "transport"))
                    process_of(machine).ask_kill(name, dice.randrange(60))
            scene.run_for(dice.randrange(100, 400))
        scene.pick("leader")
        serve_and_check(scene)


SNAPSHOT_ACTORS = ("consensus", "log_writer", "snapshot_writer", "applier", "transport")


def away_too_long(seed):
    """A node comes back that needs entries which no other has any more. Returns also the leader."""
    scene = Scene(seed).begin()
    away = scene.pick("follower")
    scene.cut_off(away)
    others = [machine for machine in scene.machines.values() if machine is not away]
    last = actor(away, "consensus").raft.log.last_index
    scene.run_until(lambda: all(actor(machine, "log_writer").log.base[0] > last for machine in others))
    scene.cluster.network.heal()
    return scene, scene.pick("leader"), away


def test_a_node_that_was_away_too_long_gets_a_snapshot():
    scene, leader, away = away_too_long("snapshot")
    had = actor(away, "consensus").raft.log.last_index
    assert actor(leader, "log_writer").log.base[0] > 0, "segments were removed"
    scene.run_until(lambda: actor(away, "consensus").raft.log.base_index > had)
    assert actor(away, "consensus").raft.snapshot.index > had
    serve_and_check(scene)
    assert actor(away, "log_writer").log.base[0] > had
    assert all(incarnations(machine) == ALL_ONCE for machine in scene.machines.values())


@pytest.mark.parametrize(
    "places",
    [pytest.param((*range(0, 24, 2), 31, 47), marks=THOROUGH), pytest.param(range(150), marks=LONG)],
)
@pytest.mark.parametrize("end", ["sender", "receiver"])
@pytest.mark.parametrize("name", SNAPSHOT_ACTORS)
def test_kill_while_a_snapshot_is_installed(name, end, places):
    for kill_points in places:
        scene, leader, away = away_too_long(f"{name} {end} {kill_points}")
        machine = leader if end == "sender" else away
        process_of(machine).ask_kill(name, kill_points)
        scene.run_until(lambda machine=machine: is_back(machine, name))
        serve_and_check(scene)


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 300), marks=LONG)])
def test_kills_of_many_while_a_snapshot_is_installed(seeds):
    for seed in seeds:
        dice = Random(f"install {seed}")
        scene, leader, away = away_too_long(f"many {seed}")
        for _ in range(4):
            process_of(dice.choice((leader, away))).ask_kill(dice.choice(SNAPSHOT_ACTORS), dice.randrange(40))
            scene.run_for(dice.randrange(25))
        serve_and_check(scene)


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("name", ACTORS)
def test_a_thread_that_ends_takes_its_actor_along_and_both_come_back(name, role):
    scene = Scene(f"thread {name}").begin()
    machine = scene.pick(role)
    process_of(machine).end_thread(name)
    scene.run_until(lambda: is_back(machine, name))
    serve_and_check(scene)
    assert incarnations(machine) == {**ALL_ONCE, name: 2}


def test_a_clean_end_hands_leadership_over_and_the_others_go_on():
    scene = Scene("clean end").begin()
    machine = scene.pick("leader")
    supervisor = process_of(machine).supervisor
    process_of(machine).stop("SIGTERM")
    scene.run_until(lambda: machine.process is None)
    assert (supervisor.exit_status, supervisor.exit_reason) == (0, "SIGTERM")
    scene.serve(20)
    assert scene.longest_gap_ms() < 500, "nobody waited for an election timeout"
    serve_and_check(scene)


def test_a_disk_that_fails_stops_its_node_and_the_others_go_on():
    scene = Scene("broken disk", OPTIONS._replace(snapshot_entries=NEVER_MS)).begin()  # so that the log is written
    machine = scene.pick("leader")
    supervisor = process_of(machine).supervisor
    machine.disk.failing_syncs = 1
    scene.run_until(lambda: machine.process is None)
    assert supervisor.exit_status == 1
    assert "log_writer" in supervisor.exit_reason and "check the disk" in supervisor.exit_reason
    scene.serve(20)
    serve_and_check(scene)


def test_a_full_disk_costs_the_leadership_and_nothing_else():
    scene = Scene("full disk").begin()
    machine = scene.pick("leader")
    machine.disk.full_until_us, machine.disk.full_for_overwrites = 1 << 62, True
    scene.run_until(lambda: scene.leader() not in (None, machine))
    scene.serve(20)
    assert incarnations(machine) == ALL_ONCE
    serve_and_check(scene)
