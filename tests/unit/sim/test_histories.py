"""Restored clusters in virtual time: which nodes bootstrap them, join later, or are rejected."""

import logging
import time

import pytest

from tests.sampling import repetitions, sampled
from zraft.client import leases, requests
from zraft.errors import Compacted
from zraft.messages import VACANT
from zraft.node.offline import backups
from zraft.protocol.levels import LEVEL_3, LOWEST_LEVEL
from zraft.sim.checks.availability import leader_of, raft_of
from zraft.sim.options import Options
from zraft.sim.runner import SimPlan, run
from zraft.sim.shared import Shared
from zraft.sim.site import Site
from zraft.sim.transcript import Trace
from zraft.sim.violation import Violation

pytestmark = pytest.mark.slow

ALL = ("n1", "n2", "n3")
SECOND_US = 1_000_000
YEAR_US = 365 * 86_400 * SECOND_US


class Scene(Site):
    """Three wiped machines, and a backup of their former cluster."""

    def __init__(self):
        super().__init__(Shared(1, Options(spares=0), Trace()))
        self.start(*ALL)
        assert self.write() == 1
        self.backup = self.read_state(self.leader().id)
        for name in ALL:
            self.wipe(name)

    def start(self, *names):
        for name in names:
            self.machines[name].start()

    def restore_on(self, *names, small=None):
        for name in names:
            self.wipe(name)
        for name in names:
            self.restore(name, self.backup, small)
        self.start(*names)

    def write(self):
        return self.call("client", requests.set_key("k", "v"))

    def leader(self):
        self.wait("a leader", lambda: leader_of(self.machines.values()), step_us=100)
        return leader_of(self.machines.values())

    def settled_ids(self):
        self.advance(4 * SECOND_US)
        return [self.cluster_id(name) for name in ALL]


@pytest.fixture
def scene(caplog):
    caplog.set_level(logging.INFO, "zraft")
    return Scene()


def test_three_nodes_that_are_restored_at_different_times_form_one_cluster(scene, caplog):
    scene.restore_on("n1")
    assert scene.settled_ids() == [0, 0, 0]
    scene.restore_on("n2")
    token = scene.write()
    scene.restore_on("n3")
    assert set(scene.settled_ids()) == {scene.cluster_id("n1")}
    scene.wipe("n1")
    assert scene.write() == token + 1, "n3 counts towards the quorum"
    assert "was dropped" not in caplog.text


@pytest.mark.parametrize(
    "first", [pytest.param(ALL, marks=pytest.mark.thorough), ("n2", "n3")], ids=["all seats bound", "a vacant seat"]
)
def test_restores_do_not_mix__a_survivor_stays_out_until_it_is_restored(scene, caplog, first):
    scene.restore_on(*first)
    old_token, old_id = scene.write(), scene.settled_ids()[2]
    scene.wipe("n1")
    scene.restore_on("n2")
    assert scene.settled_ids() == [0, 0, old_id]
    assert "this node was restored for a new one" in caplog.text
    scene.machines["n3"].crash(power=False)
    scene.restore_on("n1", "n2")
    scene.write()
    scene.start("n3")
    new_id, *others = scene.settled_ids()
    assert others == [new_id, old_id] and new_id not in (0, old_id)
    scene.restore_on("n3")
    assert scene.settled_ids() == [new_id] * 3
    assert scene.write() > old_token


def restore_a_founder_again(scene):
    """n1 has the only copy of a write, and the other two could be a quorum. Return the ID of n1's cluster."""
    scene.restore_on("n1", "n2")
    scene.write()
    first_id = scene.settled_ids()[0]
    scene.restore_on("n2", "n3")
    return first_id


def test_no_second_founding__a_member_that_is_restored_again_waits(scene, caplog):
    first_id = restore_a_founder_again(scene)
    assert scene.settled_ids() == [first_id, 0, 0]
    assert scene.actor("n3", "consensus").status()["restore_blocked_by"] == ["n1"]
    assert [member["admitted"] for member in scene.actor("n1", "consensus").status()["members"]] == [True, True, False]
    assert f"n1 has the data of cluster {first_id:016x}" in caplog.text
    assert "restore the same backup" not in caplog.text


def test_a_restored_node_reports_no_blocker_while_it_may_be_about_to_be_admitted(scene):
    restore_a_founder_again(scene)
    scene.advance(1_000_000)
    assert scene.actor("n3", "consensus").status()["restore_blocked_by"] == []


@pytest.mark.thorough
def test_no_second_founding__while_the_last_copy_is_being_recovered(scene):
    restore_a_founder_again(scene)
    scene.settled_ids()
    scene.force_new_cluster("n1")
    assert scene.settled_ids() == [0, 0, 0]
    scene.start("n1")
    new_id, *others = scene.settled_ids()
    assert new_id and others == [0, 0]


@pytest.mark.parametrize("blind", ["n2", "n3"])
@pytest.mark.thorough
def test_no_second_founding__one_witness_is_enough(scene, blind):
    scene.network.cut_link("n1", blind, hold=False)
    scene.restore_on("n1", *{"n2", "n3"} - {blind})
    scene.write()
    first_id = scene.settled_ids()[0]
    scene.restore_on("n2", "n3")
    assert scene.settled_ids() == [first_id, 0, 0]


@pytest.mark.thorough
def test_a_deliberate_second_restore_may_go_node_by_node(scene):
    first_id = restore_a_founder_again(scene)
    scene.settled_ids()
    scene.restore_on("n1")
    (second_id,) = set(scene.settled_ids())
    assert second_id not in (0, first_id)


@pytest.mark.thorough
def test_a_complete_restore_does_not_wait_for_silent_peers(scene):
    scene.restore_on(*ALL)
    started_us = scene.scheduler.now_us
    scene.leader()
    assert scene.scheduler.now_us - started_us < SECOND_US


def test_restores_do_not_mix__a_paused_leader_gets_no_new_quorum(scene):
    scene.restore_on("n1", "n2")
    scene.write()
    leader = scene.leader()
    scene.machines[leader.id].process.paused_until_us = scene.scheduler.now_us + SECOND_US
    scene.wipe("n1" if leader.id == "n2" else "n2")
    scene.restore_on("n3")
    assert scene.settled_ids()[2] == 0
    assert leader.membership.stores["n3"] == VACANT


def survive_an_unfinished_bootstrap(scene):
    """A leader crashes with its bootstrap entry on disk, and returns after the others were restored again."""
    scene.restore_on(*ALL)
    survivor = scene.leader()
    others = [name for name in ALL if name != survivor.id]
    for name in others:
        scene.wipe(name)
    scene.advance(20_000)
    scene.machines[survivor.id].crash(power=False)
    scene.restore_on(*others)
    scene.write()
    scene.start(survivor.id)
    return scene.settled_ids()


def test_restores_do_not_mix__an_uncommitted_bootstrap_entry_is_replaced(scene):
    assert len(set(survive_an_unfinished_bootstrap(scene)) - {0}) == 1
    assert len({scene.actor(name, "applier").machine.state_hash for name in ALL}) == 1


def test_replacing_a_bootstrap_entry_relies_on_random_terms(scene, monkeypatch):
    monkeypatch.setattr(backups, "TERM_SPREAD", 1)
    with pytest.raises(Violation, match="safety stop: .* has another entry"):
        survive_an_unfinished_bootstrap(scene)


def test_nodes_with_different_backups_form_no_cluster(scene):
    scene.restore_on("n1")
    scene.backup.machine.log_time_ms += 1
    scene.restore_on("n2")
    assert scene.settled_ids() == [0, 0, 0]


def test_an_empty_node_does_not_take_a_vacant_seat(scene, caplog):
    scene.restore_on("n1", "n2")
    scene.write()
    scene.start("n3")
    assert scene.settled_ids()[2] == 0
    assert "n3 has an empty data directory" in caplog.text
    scene.restore_on("n3")
    assert len(set(scene.settled_ids())) == 1


def test_a_member_that_was_never_restored_is_replaced_like_a_dead_one(scene):
    """The new node receives the provisional configuration first, with the leader's only snapshot."""
    scene.restore_on("n1", "n2")
    token = scene.write()
    scene.call("client", requests.remove_member("n3"))
    scene.wait("n3 is removed", lambda: "n3" not in scene.leader().membership.members)
    scene.machines["n3"].joins = True
    scene.start("n3")
    address = scene.shared.addresses["n3"]
    scene.call("client", requests.add_member("n3", address.peer, address.client, False))
    assert len(set(scene.settled_ids())) == 1 and raft_of(scene.machines["n3"]).is_voter
    scene.wipe("n1")
    assert scene.write() == token + 1


@pytest.mark.parametrize("error_years", sampled([-57, -1, 500], [-57]))
def test_with_a_wrong_clock_revisions_still_differ_and_exceed_those_of_the_backup(scene, caplog, error_years):
    scene.restore_on(*ALL)
    in_backup = scene.write()
    scene.backup = scene.read_state(scene.leader().id)
    scene.clock_error_us = error_years * YEAR_US
    tokens = set()
    for _ in range(2):
        scene.restore_on(*ALL)
        tokens.add(scene.write())
    assert len(tokens) == 2 and all(in_backup < token < 2**53 for token in tokens)
    assert "fencing tokens may be lower" in caplog.text


LUA_LIMIT = 10**14


def test_small_revisions_rise_and_stay_small_through_restores_and_recoveries(scene):
    scene.restore_on(*ALL, small=True)
    tokens = [scene.write()]
    assert scene.call("client", leases.grant(60, 0)).id > LUA_LIMIT, "ids keep their epoch"
    scene.restore_on(*ALL, small=True)
    tokens.append(scene.write())
    scene.backup = scene.read_state(scene.leader().id)
    scene.restore_on(*ALL)
    tokens.append(scene.write())
    survivor = scene.leader().id
    for name in set(ALL) - {survivor}:
        scene.wipe(name)
    scene.force_new_cluster(survivor)
    scene.start(survivor)
    tokens.append(scene.write())
    assert tokens == sorted(set(tokens)) and tokens[-1] < LUA_LIMIT
    scene.restore_on(*ALL, small=False)
    assert scene.write() > LUA_LIMIT


@pytest.mark.parametrize("error_years", [-57, 500])
@pytest.mark.thorough
def test_small_revisions_stay_small_with_a_wrong_clock(scene, caplog, error_years):
    scene.clock_error_us = error_years * YEAR_US
    scene.restore_on(*ALL, small=True)
    assert 1_000_000_000 < scene.write() < LUA_LIMIT
    assert "no small revision" in caplog.text


def test_nodes_with_small_and_large_revisions_do_not_mix(scene):
    scene.restore_on("n1", small=True)
    scene.restore_on("n2", small=False)
    assert scene.settled_ids() == [0, 0, 0]
    scene.restore_on("n2", small=True)
    assert scene.write() < LUA_LIMIT
    scene.restore_on("n3", small=False)
    assert scene.settled_ids()[2] == 0


@pytest.mark.parametrize("small", [None, True])
@pytest.mark.thorough
def test_a_backup_of_a_low_level_comes_up_at_the_lowest_one_in_use(scene, small):
    scene.backup.machine._store.level = LEVEL_3
    scene.restore_on(*ALL, small=small)
    scene.write()
    assert scene.leader().membership.level == LOWEST_LEVEL


def test_an_advanced_revision_is_replicated_and_survives_restarts_and_restores(scene):
    scene.start(*ALL)
    before = scene.write()
    for revision in (5_000, 5_000, 70):
        scene.call("client", requests.advance_revision(revision))
    assert scene.write() == 5_001
    with pytest.raises(Compacted):
        scene.call("client", requests.watch(before, b"", None, requests.Origin.of(before)))
    scene.call("client", requests.advance_revision(5_001))
    for name in ALL:
        scene.machines[name].crash(power=True)
    scene.start(*ALL)
    assert scene.write() == 5_002
    scene.backup = scene.read_state(scene.leader().id)
    assert scene.backup.machine.revision == 5_002
    scene.restore_on(*ALL)
    assert 5_002 < scene.write() < LUA_LIMIT


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "seed",
    [
        *sampled(range(2), [0]),
        *repetitions(range(2, 8)),
        *(pytest.param(seed, marks=pytest.mark.long) for seed in range(8, 40)),
    ],
)
def test_new_history_new_numbers__in_a_random_series_of_histories(seed):
    plan = SimPlan(seed, histories=True)
    result = run(plan, time.monotonic)
    assert not result.invariant, f"{result.explanation}\nreplay: {plan.command()}"
