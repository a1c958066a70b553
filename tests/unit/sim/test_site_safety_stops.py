"""Whole nodes in virtual time whose data contradicts their cluster, and clusters that return to earlier addresses."""

from random import Random

import pytest

from tests.wording import mentions
from zraft.client import requests
from zraft.diagnosis import ClusterView, assess
from zraft.raft import Address, identity
from zraft.sim.checks.availability import leader_of, raft_of
from zraft.sim.node import SimMachine
from zraft.sim.options import Options
from zraft.sim.rollback import revert_majority
from zraft.sim.shared import Shared
from zraft.sim.site import Site
from zraft.sim.transcript import Trace

pytestmark = pytest.mark.slow

ALL = ("n1", "n2", "n3")
SECOND_US = 1_000_000


class Scene(Site):
    """A running cluster of three nodes, which the first `founders` have bootstrapped."""

    def __init__(self, founders=3):
        super().__init__(Shared(1, Options(nodes=founders, spares=3 - founders), Trace()))
        for name in ALL[founders:]:
            self.machines[name] = SimMachine(self.shared, self, self._specs_for, name, joins=True)
            self.shared.invariants.add(name)
        self.start(*ALL)
        for name in ALL[founders:]:
            at = self.shared.addresses[name]
            self.ask(requests.add_member(name, at.peer, at.client, False))
            self.advance(SECOND_US)
        self.write("v")

    def start(self, *names):
        for name in names:
            self.machines[name].start()

    def ask(self, request):
        """Send a request from a new client that reaches only the leader with the most voters."""
        self.wait("a leader", lambda: self.leaders())
        leader, client = self.leaders()[-1], f"client {self.scheduler.now_us}"
        for name in self.machines.keys() - {leader}:
            self.network.cut_link(client, name, hold=False)
        return self.call(client, request)

    def leaders(self):
        rafts = [raft for raft in map(raft_of, self.machines.values()) if raft and raft.leader]
        return [raft.id for raft in sorted(rafts, key=lambda raft: len(raft.membership.voters))]

    def write(self, value):
        return self.ask(requests.set_key("k", value))

    def status(self, name):
        return {"node": name, **self.actor(name, "consensus").status(), **self.actor(name, "log_writer").status()}

    def health(self):
        return assess(ClusterView([self.status(name) for name in ALL]), "")

    def stopped(self):
        running = [name for name in ALL if self.machines[name].process]
        return [name for name in running if self.status(name).get("repair", {}).get("safety_stop")]

    def replace(self, name):
        self.ask(requests.replace_member(name, None, None))
        self.wait(f"{name} votes", lambda: (raft := raft_of(self.machines[name])) and raft.is_voter and raft.leader_id)

    def lose_volume(self, name):
        self.is_rolled_back = True
        self.wipe(name)
        self.advance(SECOND_US)

    def relocate(self, addresses):
        """Stop all nodes, and give them new addresses and configurations."""
        shared = self.shared
        for name in ALL:
            self.machines[name].crash(power=False)
        shared.addresses = addresses
        shared.initial_membership = shared.initial_membership._replace(voters=addresses)
        shared.peer_at = {at.peer: name for name, at in addresses.items()}
        self.advance(SECOND_US)


# --- a majority was rolled back


def test_health_gives_both_ways_out_and_an_operator_can_give_the_data_up():
    scene = Scene()
    revert_majority(scene, Random(1))
    scene.advance(3 * SECOND_US)
    [name] = scene.stopped()
    health = scene.health()
    [problem] = [each for each in health.problems if each.node == name]
    assert problem.name == "safety_stop" and not health.notices
    assert mentions(str(problem), f"lost committed writes ... salvage ... members replace {name}")
    scene.replace(name)
    assert not scene.stopped() and scene.machines[name].disk.list_directory("/data/damaged")


# --- the founder of a grown cluster


def test_health_points_out_a_founder_without_changing_its_verdict():
    health = Scene(founders=1).health()
    assert not [problem for problem in health.problems if problem.name != "behind"]
    [notice] = health.notices
    assert mentions(notice, "n1 would found a second cluster ... join: true")
    assert not Scene().health().notices


@pytest.mark.parametrize("when", ["at once", "after its election", "after a snapshot", "after a restart"])
def test_a_founder_without_its_data_does_not_serve_even_after_a_restart(when):
    scene = Scene(founders=1)
    scene.lose_volume("n1")
    for peer in ALL[1:]:
        scene.network.cut_link(peer, "n1", hold=False)
    scene.start("n1")
    if when != "at once":
        scene.wait("n1 founds a cluster", lambda: scene.cluster_id("n1"))
    if when == "after a snapshot":
        for peer in ALL[1:]:
            scene.network.cut_link("writer", peer, hold=False)
        revision = scene.call("writer", requests.set_key("k", "in the wrong cluster"))
        scene.call("writer", requests.snapshot(revision))
        scene.wait("a snapshot", lambda: raft_of(scene.machines["n1"]).snapshot.index)
    if when == "after a restart":
        scene.machines["n1"].crash(power=False)
        scene.start("n1")
    scene.network.heal()
    scene.advance(SECOND_US)
    assert scene.stopped() == ["n1"]
    for name in ALL:
        scene.machines[name].crash(power=True)
    scene.start("n1")
    scene.advance(5 * SECOND_US)
    assert scene.stopped() == ["n1"] and mentions(
        scene.status("n1")["repair"]["reason"], "was empty ... not be mounted"
    )
    scene.start("n2", "n3")
    scene.replace("n1")
    assert scene.cluster_id("n1") == scene.cluster_id("n2") and scene.ask(requests.get_value("k")) == b"v"


@pytest.mark.parametrize("why", ["recovered", "old"])
def test_an_established_single_node_ignores_a_former_cluster_that_comes_back(why, monkeypatch):
    monkeypatch.setattr(identity, "FOUNDING_US", 3 * SECOND_US)
    scene = Scene(founders=1)
    for name in ALL:
        scene.machines[name].crash(power=False)
    scene.lose_volume("n1")
    scene.start("n1")
    scene.write("new")
    if why == "recovered":
        scene.force_new_cluster("n1")
        scene.start("n1")
    else:
        scene.advance(3 * SECOND_US)
    scene.start("n2", "n3")
    scene.advance(2 * SECOND_US)
    assert len(scene.leaders()) == 2 and not scene.stopped()


def test_an_empty_initial_member_waits_for_members_that_it_does_not_know():
    scene = Scene(founders=2)
    scene.ask(requests.transfer_leadership("n3"))
    scene.advance(SECOND_US)
    scene.lose_volume("n1")
    scene.network.cut_link("n2", "n1", hold=False)
    scene.start("n1")
    scene.advance(SECOND_US)
    assert scene.status("n1")["role"] == "joining"


# --- earlier addresses


def test_an_outdated_own_address_is_reported_and_not_used():
    scene = Scene()
    shared, old = scene.shared, scene.shared.addresses["n2"]
    new = old._replace(peer="tcp://127.0.0.2:7202")
    home = shared.addresses
    scene.relocate(home | {"n2": new})
    scene.start(*ALL)
    scene.ask(requests.move_member("n2", new.peer, new.client))
    scene.advance(SECOND_US)
    reachable = shared.peer_at
    scene.relocate(home)
    shared.peer_at = reachable
    scene.start("n2")
    scene.advance(2 * SECOND_US)
    scene.start("n3")
    scene.advance(2 * SECOND_US)
    scene.write("n2 is needed for this")
    scene.start("n1")
    scene.advance(SECOND_US)
    [notice] = scene.health().notices
    assert mentions(notice, "n2 ... former address ... members move")


@pytest.mark.parametrize("returning", [ALL, ALL[:2]], ids=["all", "two"])
def test_a_cluster_returns_to_its_earlier_addresses_and_logs_them(returning):
    scene = Scene()
    home, backup = scene.shared.addresses, scene.read_state(leader_of(scene.machines.values()).id)
    standby = {name: Address(at.client, at.peer.replace("127.0.0.1", "127.0.0.2")) for name, at in home.items()}
    scene.relocate(standby)
    for name in ALL:
        scene.restore(name, backup)
    scene.start(*ALL)
    scene.write("at the standby site")
    scene.advance(2 * SECOND_US)

    addresses = standby | {name: home[name] for name in returning}
    scene.relocate(addresses)
    scene.start(*ALL)
    assert scene.ask(requests.get_value("k")) == b"at the standby site"
    scene.ask(requests.transfer_leadership("n2"))
    scene.advance(SECOND_US)
    scene.machines["n3"].crash(power=False)  # it forgets where the leader is
    scene.start("n3")
    scene.advance(SECOND_US)
    assert scene.leaders() == ["n2"] and len(raft_of(scene.machines["n2"]).leader.active_peers()) == 2
    term = scene.status("n1")["term"]
    for name in returning:
        scene.ask(requests.move_member(name, home[name].peer, home[name].client))
        scene.advance(SECOND_US)
    leader = leader_of(scene.machines.values())
    assert leader.membership.voters == addresses and leader.current_term == term
    assert len(leader.leader.active_peers()) == 2
