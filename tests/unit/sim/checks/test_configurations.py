"""The simulator's membership invariants detect configurations that a leader must not append."""

from collections import Counter
from types import SimpleNamespace

import pytest

from zraft.messages import Entry, EntryKind
from zraft.raft import Address, Membership
from zraft.sim.checks.configurations import Configurations, decide
from zraft.sim.checks.durable import DiskModel
from zraft.sim.violation import Violation

STORES = {f"n{number}": 100 + number for number in range(1, 7)}


def nodes(*names):
    return {name: Address(f"client {name}", f"peer {name}") for name in names}


def members(*voters, learners=(), outgoing=()):
    names = (*voters, *learners, *outgoing)
    stores = {name: STORES[name] for name in names}
    return Membership(1, nodes(*voters), nodes(*learners), nodes(*outgoing), (), stores)


def entry(config, term=1):
    return Entry(term, 0, int(EntryKind.CONFIG), config.encode())


class World:
    """A cluster that n1 leads in term 1. `log` appends a configuration to its log."""

    def __init__(self):
        self.entries = []
        self.disk_models = {name: DiskModel(self.entries) for name in STORES}
        for name, disk_model in self.disk_models.items():
            disk_model.store_id = STORES[name]
        self.configurations = Configurations(members("n1", "n2", "n3"), self.entries, self.disk_models, Counter())
        self.terms = []

    def log(self, config, commit=True):
        self.terms.append(1)
        self.configurations.saw(len(self.terms), 1, entry(config))
        if commit:
            self.entries.append(entry(config))
            self.configurations.on_committed(len(self.terms), entry(config), 0)

    def check(self, config):
        """Append this configuration to n1's log and check the invariants."""
        self.log(config, commit=False)
        raft = SimpleNamespace(current_term=1, commit_index=len(self.entries))
        self.configurations.on_change("n1", raft, self.terms, len(self.terms), len(self.entries), 0)


@pytest.fixture
def world():
    made = World()
    made.log(members("n1", "n2", "n3"))
    return made


def test_joint_quorum_needs_a_majority_of_both_sets():
    joint = members("n1", "n4", "n5", outgoing=("n1", "n2", "n3"))
    assert decide(joint, {"n1", "n2", "n4"})
    assert not decide(joint, {"n1", "n4", "n5"}) and not decide(joint, {"n1", "n2", "n3"})
    assert not decide(members("n1", learners=("n4", "n5")), {"n4", "n5"})
    assert not decide(Membership(1, {}), set())


def test_joint_configuration_must_include_the_previous_voters(world):
    with pytest.raises(Violation, match="a change of voters is joint"):
        world.check(members("n1", "n2", "n4", outgoing=("n1", "n2")))


def test_adding_a_node_with_the_wrong_store_is_a_violation(world):
    with pytest.raises(Violation, match="a joining node has the expected identity"):
        world.check(members("n1", "n2", "n3", learners=("n4",))._replace(stores=STORES | {"n4": 999}))


def test_disk_models_are_looked_up_by_store_id(world):
    former = world.disk_models["n3"]
    world.configurations.former["n3", STORES["n3"]] = former
    world.disk_models["n3"] = DiskModel(world.entries)
    assert world.configurations.disk_of("n3", members("n3")) is former
    again = members("n3")._replace(stores={"n3": 333})
    assert world.configurations.disk_of("n3", again) is None
    world.disk_models["n3"].store_id = 333
    assert world.configurations.disk_of("n3", again) is world.disk_models["n3"]


def test_each_log_has_its_own_latest_configuration(world):
    world.configurations.saw(2, 1, entry(members("n1", "n2")))
    world.configurations.saw(2, 2, entry(members("n1", "n3"), term=2))
    found = [world.configurations.latest_in(terms) for terms in ([1], [1, 1], [1, 2], [1, 2, 2])]
    assert [(index, list(config.voters) if config else None) for index, config in found] == [
        (1, ["n1", "n2", "n3"]),
        (2, ["n1", "n2"]),
        (2, ["n1", "n3"]),
        (2, ["n1", "n3"]),
    ]
