"""Configuration files keep their outdated addresses after a restore or a recovery, so the log must still know them."""

from random import Random

from tests.unit.node.offline.old_cluster import LAST_INDEX, MEMBERS, OLD_CLUSTER, state_at
from zraft.actors.consensus.addresses import AddressBook
from zraft.node.offline.backups import restored_state
from zraft.node.offline.new_cluster import forced_state
from zraft.node.offline.state import State
from zraft.protocol.levels import LEVEL_4
from zraft.raft import Address, Membership

ELSEWHERE = Address("tcp://127.0.0.5:7101", "tcp://127.0.0.5:7201")
FOUNDERS = Membership(OLD_CLUSTER, MEMBERS, level=LEVEL_4)


def state_with(members):
    machine = state_at(LAST_INDEX)
    machine.skip(LAST_INDEX + 1, 2000, LEVEL_4)
    return State(machine, 2, members)


def test_a_restored_node_reaches_a_member_that_had_moved():
    moved = FOUNDERS._replace(voters=MEMBERS | {"n2": ELSEWHERE}).succeeding(FOUNDERS)
    restored, _ = restored_state(state_with(moved), b"digest", "n1", moved.voters, Random(1))
    assert AddressBook(MEMBERS).of(restored.members, "n2") == ELSEWHERE


def test_a_recovered_node_reaches_a_lost_member_at_its_new_address():
    recovered = forced_state(state_with(FOUNDERS), "n1", MEMBERS["n1"], 1_800_000_000_000_000, Random(1)).members
    added = recovered._replace(learners={"n2": ELSEWHERE}).succeeding(recovered)
    assert AddressBook(MEMBERS).of(added, "n2") == ELSEWHERE
