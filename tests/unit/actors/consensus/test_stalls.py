"""How a cluster handles stalled actors, tested in virtual time."""

from itertools import product

import pytest

from tests.sampling import sampled
from tests.unit.actors.simulated import ACTORS, OPTIONS, Scene, process_of
from zraft.sim.checks.availability import raft_of

pytestmark = pytest.mark.slow

CALM = OPTIONS._replace(think_ms=100, snapshot_entries=1000)
BACKLOG = 32


def stall(scene, machine, name, duration_ms):
    slot = process_of(machine).slots[name]
    slot.paused_until_us = int((scene.now_ms + duration_ms) * 1000)
    scene.cluster.scheduler.at(slot.paused_until_us, scene.cluster.faults._note_resumed, machine)
    return slot


def test_a_short_stall_of_the_applier_causes_no_election():
    scene = Scene(1, CALM).begin()
    leader = scene.pick("leader")
    term = raft_of(leader).current_term
    stall(scene, leader, "applier", 3_000)
    scene.run_for(6_000)
    assert (scene.leader(), raft_of(leader).current_term) == (leader, term)


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    ("name", "role"),
    sampled(product(ACTORS, ["leader", "follower"]), [("applier", "leader")]),
)
def test_a_long_stall_neither_stops_writes_nor_fills_a_mailbox(monkeypatch, name, role):
    monkeypatch.setattr("zraft.flow.limits.CREDIT_MESSAGES", BACKLOG)
    scene = Scene(name, CALM).begin()
    machine = scene.pick(role)
    slot = stall(scene, machine, name, 15_000)
    scene.run_for(14_000)
    assert process_of(machine).supervisor.watchdog.stalled == (name,)
    assert (scene.leader() is machine) == (name == "snapshot_writer" and role == "leader")
    assert max(map(len, slot.mailbox.values())) <= BACKLOG + 2
    scene.serve(3)
    assert scene.longest_gap_ms() < 7_000
    scene.run_for(2_000)
    assert raft_of(machine).is_fit_to_lead()
    scene.finish()


def test_the_only_voter_keeps_leading():
    scene = Scene(1, CALM._replace(nodes=1)).begin()
    leader = scene.pick("leader")
    stall(scene, leader, "transport", 10_000)
    scene.run_for(6_000)
    assert scene.leader() is leader
