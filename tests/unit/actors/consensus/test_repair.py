"""Damaged files on simulated nodes: each is replaced from memory or from the peers, and nothing is lost."""

from copy import deepcopy

import pytest

from tests.sampling import sampled
from tests.unit.actors.simulated import OPTIONS, Scene, ScriptedClient, actor, files, model_of, process_of, tiny_chunks
from tests.wording import facts, mentions
from zraft.client import requests
from zraft.errors import InvalidRequest
from zraft.node.faults.damage import FILES, KINDS
from zraft.sim import cluster as sim_cluster
from zraft.sim.checks.availability import raft_of
from zraft.storage.log.format import DATA_START

pytestmark = pytest.mark.slow

CALM = OPTIONS._replace(clients=1, think_ms=40, snapshot_entries=12, chunk_bytes=2_000)
NO_SNAPSHOTS = CALM._replace(snapshot_entries=1_000_000)


@pytest.fixture(autouse=True)
def real_encoding(monkeypatch):
    with tiny_chunks():
        yield
        monkeypatch.undo()  # first, or a test that has patched one of the same values would restore the tiny one


def started(options=CALM, writes=30):
    scene = Scene(1, options).begin()
    scene.serve(writes)
    return scene


def contents(machine):
    paths = (*files(machine, ".wal"), *files(machine, ".snapshot"), *files(machine, "meta"))
    return {path: machine.disk.contents(path) for path in paths}


def status(machine):
    consensus = actor(machine, "consensus")
    return {} if consensus is None else consensus.status()


def replaced(scene):
    return scene.cluster.counts["stores-replaced"]


def lose_last_segment(scene, machine):
    """Crash a node, and start it without its newest segment."""
    machine.crash(power=False)
    machine.disk.damage(files(machine, ".wal")[-1], None)
    model_of(scene, machine).is_damaged = True
    machine.start()


def flip(scene, machine, path, offset):
    data = bytearray(machine.disk.contents(path))
    data[offset] ^= 1
    machine.disk.damage(path, bytes(data))
    model_of(scene, machine).has_harmless_damage = True


def wait_until_repaired(scene, machine, count=1):
    def is_repaired():
        members = scene.cluster.invariants.configurations.newest
        is_voter = machine.name in members.voters and not members.is_changing
        return replaced(scene) == count and is_voter and status(machine).get("role") in ("follower", "leader")

    scene.run_until(is_repaired)


def ask(scene, request):
    client = ScriptedClient(scene.cluster)
    client.ask(request, node=scene.pick("leader").name)
    scene.run_until(lambda: client.answers)
    [(value, error)] = client.answers
    if error is not None:
        raise error
    return value


# --- repair from the peers


@pytest.mark.parametrize("role", sampled(["leader", "follower"], ["leader"]))
def test_a_node_that_lost_its_last_segment_is_repaired_twice_and_keeps_one_copy(role):
    scene = started()
    machine = scene.pick(role)
    for count in (1, 2):
        lose_last_segment(scene, machine)
        before = contents(machine)
        wait_until_repaired(scene, machine, count)
        kept = {
            f"/{machine.name}/{name}": machine.disk.contents(f"/{machine.name}/damaged/{name}")
            for name in machine.disk.list_directory(f"/{machine.name}/damaged")
        }
        assert kept == before
        assert actor(machine, "log_writer").status()["recent_repairs"] == count
        scene.serve(15)
    scene.finish()


@pytest.mark.thorough
def test_a_repaired_voter_with_a_slow_disk_regains_its_vote_under_steady_writes(monkeypatch):
    scene = started(NO_SNAPSHOTS._replace(think_ms=20, read_ratios=(0.0,), segment_bytes=512 * 1024), writes=5)
    machine = scene.pick("follower")
    lose_last_segment(scene, machine)
    scene.run_until(lambda: replaced(scene))
    sync = machine.disk.sync

    def slow_sync(handle):
        machine.disk.elapsed_us += 200_000  # longer than the shortest election timeout
        sync(handle)

    monkeypatch.setattr(machine.disk, "sync", slow_sync)
    wait_until_repaired(scene, machine)
    scene.finish()


def test_a_damaged_node_keeps_its_files_and_is_silent_without_a_quorum():
    """The damaged node and the leader hold writes that the third node lacks, so those two must not form a quorum."""
    scene = started()
    leader, behind = scene.pick("leader"), scene.pick("follower")
    [damaged] = set(scene.machines.values()) - {leader, behind}
    behind.crash(power=False)
    scene.serve(5)
    leader.crash(power=False)
    lose_last_segment(scene, damaged)
    before = contents(damaged)
    behind.start()
    scene.run_for(2_500)
    assert scene.leader() is None and contents(damaged) == before
    assert mentions(status(damaged)["repair"]["waiting"], "no leader ... salvage")
    leader.start()
    wait_until_repaired(scene, damaged)
    scene.finish()


def test_a_node_starts_normally_if_its_missing_file_is_put_back():
    scene = started()
    machine = scene.pick("follower")
    scene.cut_off(machine)
    machine.crash(power=False)
    path = files(machine, ".wal")[-1]
    machine.disk.rename(path, "/elsewhere")
    model_of(scene, machine).is_damaged = True
    machine.start()
    scene.run_until(lambda: status(machine).get("role") == "damaged")
    machine.crash(power=False)
    machine.disk.rename("/elsewhere", path)
    machine.start()
    scene.finish()
    assert not replaced(scene)


@pytest.mark.thorough
def test_a_repair_that_the_cluster_has_committed_continues_although_the_file_is_put_back():
    scene = started()
    machine = scene.pick("follower")
    machine.crash(power=False)
    path = files(machine, ".wal")[-1]
    machine.disk.rename(path, "/elsewhere")
    model_of(scene, machine).is_damaged = True
    machine.start()
    scene.run_until(lambda: replaced(scene))
    machine.crash(power=False)
    machine.disk.rename("/elsewhere", path)
    machine.start()
    wait_until_repaired(scene, machine)
    scene.finish()


def test_an_older_copy_of_a_directory_stays_damaged_after_a_restart():
    """Its files look intact, and only the leader that has its acknowledgments can tell."""
    scene = started(NO_SNAPSHOTS._replace(segment_bytes=64 * 1024), writes=3)
    machine = scene.pick("follower")
    machine.crash(power=False)
    old_files, old_model = contents(machine), deepcopy(model_of(scene, machine).terms)
    machine.start()
    scene.serve(10)
    machine.crash(power=False)
    for path, data in old_files.items():
        machine.disk.damage(path, data)
    model, scene.cluster.invariants.lost = model_of(scene, machine), {machine.name}
    model.is_damaged = len(old_model) < len(model.terms)
    scene.cluster.invariants._check_recovered_state = lambda *arguments: None  # it starts with what the copy holds
    machine.start()
    scene.run_until(lambda: status(machine).get("role") == "damaged")
    scene.cut_off(machine)
    machine.crash(power=False)
    machine.start()
    scene.run_for(100)
    assert mentions(status(machine)["repair"]["reason"], "older copy")


def test_a_node_with_the_log_of_another_does_not_campaign():
    """Without `meta` the copy passes for its own. With a lagging node, its vote would elect a leader without writes."""
    scene = started(NO_SNAPSHOTS, writes=3)
    leader, behind = scene.pick("leader"), scene.pick("follower")
    [machine] = set(scene.machines.values()) - {leader, behind}
    behind.crash(power=False)
    copy = {path.replace(behind.name, machine.name): behind.disk.contents(path) for path in files(behind, ".wal")}
    scene.serve(5)
    leader.crash(power=False)
    machine.crash(power=False)
    machine.disk.wipe()
    machine.disk.make_directory(f"/{machine.name}")
    for path, data in copy.items():
        machine.disk.close(machine.disk.create(path))
        machine.disk.damage(path, data)
    scene.cluster.invariants.disk_models[machine.name] = deepcopy(model_of(scene, behind))
    scene.cluster.invariants._check_recovered_state = lambda *arguments: None  # it starts with what the copy holds
    machine.start()
    behind.start()
    scene.run_for(1_500)
    assert scene.leader() is None and status(machine)["role"] != "pre-candidate"
    assert status(machine)["last_index"] == status(behind)["last_index"] > 0


@pytest.mark.thorough
def test_a_damaged_node_that_an_operator_removed_stays_out_until_it_is_added():
    scene = started()
    machine = scene.pick("follower")
    machine.crash(power=False)
    ask(scene, requests.remove_member(machine.name))
    scene.run_for(100)
    lose_last_segment(scene, machine)
    scene.run_for(1_000)
    assert status(machine)["role"] == "damaged" and machine.name not in raft_of(scene.leader()).membership.members
    address = scene.cluster.shared.addresses[machine.name]
    ask(scene, requests.add_member(machine.name, address.peer, address.client, False))
    wait_until_repaired(scene, machine, count=0)
    scene.finish()


@pytest.mark.parametrize(("limit", "reason"), [(0, "turned off"), (1, "limit")])
def test_beyond_its_limit_a_node_waits_for_members_replace(monkeypatch, limit, reason):
    monkeypatch.setattr(sim_cluster, "REPAIRS_PER_DAY", limit)
    scene = started(writes=5)
    machine = scene.pick("follower")
    for count in range(limit):
        lose_last_segment(scene, machine)
        wait_until_repaired(scene, machine, count + 1)
    lose_last_segment(scene, machine)
    scene.run_for(500)
    assert replaced(scene) == limit
    assert mentions(status(machine)["repair"]["waiting"], f"{reason} ... members replace {machine.name}")
    ask(scene, requests.replace_member(machine.name, None, None))
    wait_until_repaired(scene, machine, limit + 1)
    scene.finish()


@pytest.mark.parametrize("joins", sampled([False, True], [False]))
def test_an_empty_directory_waits_for_members_replace(joins):
    scene = started()
    machine = scene.pick("follower")
    with pytest.raises(InvalidRequest, match="with its data"):
        ask(scene, requests.replace_member(machine.name, None, None))
    machine.crash(power=True)
    machine.disk.wipe()
    scene.cluster.invariants.on_wiped(machine.name, scene.cluster.scheduler.now_us)
    machine.joins = joins
    machine.start()
    scene.run_for(500)
    assert status(machine)["role"] == "joining" and not replaced(scene)
    ask(scene, requests.replace_member(machine.name, None, None))
    wait_until_repaired(scene, machine)
    scene.finish()


def test_damage_in_an_empty_directory_lasts_until_members_replace():
    scene = started()
    machine = scene.pick("follower")
    machine.crash(power=True)
    machine.disk.wipe()
    scene.cluster.invariants.on_wiped(machine.name, scene.cluster.scheduler.now_us)
    machine.start()
    scene.run_for(500)
    machine.crash(power=False)
    flip(scene, machine, files(machine, ".wal")[0], 4087)
    machine.start()
    scene.run_for(500)
    assert actor(machine, "log_writer").status()["log_damage"]
    assert not scene.cluster._has_damage()  # only an operator can help this node, so the simulator does not wait for it
    ask(scene, requests.replace_member(machine.name, None, None))
    wait_until_repaired(scene, machine)
    scene.finish()
    assert not model_of(scene, machine).has_any_damage


@pytest.mark.parametrize("nodes", [1, 2])
def test_with_fewer_than_three_voters_a_damaged_node_stops_and_keeps_its_files(nodes):
    scene = started(CALM._replace(nodes=nodes), writes=5)
    machine = scene.pick("leader")
    lose_last_segment(scene, machine)
    before = contents(machine)
    scene.run_until(lambda: machine.given_up)
    assert mentions(machine.given_up, ".wal ... missing ... salvage") and contents(machine) == before


def test_one_of_two_voters_stops_although_it_has_heard_the_leader():
    scene = started(CALM._replace(nodes=2), writes=5)
    machine = scene.pick("follower")
    lose_last_segment(scene, machine)
    scene.run_until(lambda: status(machine).get("role") == "damaged")
    scene.run_until(lambda: machine.given_up)
    assert mentions(machine.given_up, "three voters ... recover")


@pytest.mark.thorough
def test_a_replacement_does_not_bootstrap_although_its_configuration_lists_only_itself():
    scene = started(NO_SNAPSHOTS._replace(nodes=1, spares=2), writes=3)
    first = scene.machines["n1"]
    for name in ("n2", "n3"):
        scene.cluster.add_machine(name, joins=True).start()
        address = scene.cluster.shared.addresses[name]
        ask(scene, requests.add_member(name, address.peer, address.client, False))
        scene.run_until(lambda name=name: name in scene.cluster.invariants.configurations.newest.voters)
        scene.run_for(50)
    lose_last_segment(scene, first)
    scene.run_until(lambda: first.disk.list_directory("/n1/damaged"))
    scene.cut_off(first)
    scene.run_for(1_000)
    assert status(first)["role"] == "joining"
    scene.finish()


@pytest.mark.thorough
def test_two_of_five_nodes_are_repaired_at_once():
    scene = started(CALM._replace(nodes=5))
    damaged = list(scene.machines.values())[:2]
    for machine in damaged:
        lose_last_segment(scene, machine)
    for machine in damaged:
        wait_until_repaired(scene, machine, count=2)
    scene.finish()


@pytest.mark.sample
@pytest.mark.parametrize("delay_us", sampled(range(0, 8_000, 500), [3_000]))
@pytest.mark.parametrize("victim", ["power", "log_writer"])
def test_a_repair_continues_after_a_crash_while_the_files_are_set_aside(victim, delay_us):
    scene = started(writes=15)
    machine = scene.pick("follower")
    lose_last_segment(scene, machine)
    scene.run_until(lambda: process_of(machine).supervisor.store_change is not None)
    if victim == "power":
        scene.cluster.advance(delay_us)
        machine.crash(power=True)
        machine.start()
    else:
        process_of(machine).ask_kill(victim, delay_us // 250)
    wait_until_repaired(scene, machine)
    scene.finish()


@pytest.mark.parametrize("free_bytes", [60 * 1024, 64 * 1024 + 100])
def test_a_repair_makes_room_for_itself_on_a_full_disk(free_bytes):
    """The new store fits only without the old files. In the second case, preallocation leaves none for the marker."""
    scene = started(CALM._replace(segment_bytes=64 * 1024))
    machine = scene.pick("follower")
    machine.crash(power=False)
    flip(scene, machine, files(machine, ".wal")[-1], DATA_START + 40)
    for path in (*files(machine, ".snapshot"), *files(machine, "spare")):
        machine.disk.damage(path, None)
    model_of(scene, machine).is_damaged = True
    machine.disk.capacity_bytes = 1 << 40
    machine.disk.capacity_bytes += free_bytes - machine.disk.free_bytes("")
    machine.start()
    scene.run_until(lambda: machine.process is None or status(machine).get("role") in ("joining", "learner"))
    assert machine.process is not None and not machine.disk.list_directory(f"/{machine.name}/damaged")
    machine.disk.capacity_bytes = 0
    wait_until_repaired(scene, machine)
    scene.finish()


def test_a_node_whose_marker_was_deleted_asks_for_members_replace():
    scene = started(writes=5)
    machine = scene.pick("follower")
    lose_last_segment(scene, machine)
    scene.run_until(lambda: replaced(scene))
    machine.crash(power=False)
    machine.disk.damage(f"/{machine.name}/repair", None)
    machine.start()
    scene.run_for(300)
    assert mentions(status(machine)["repair"]["waiting"], f"another data directory ... members replace {machine.name}")
    ask(scene, requests.replace_member(machine.name, None, None))
    wait_until_repaired(scene, machine, count=2)
    scene.finish()


def test_a_copy_from_before_a_completed_repair_cannot_replace_the_member():
    """Its marker names a store that has voted since, and `members replace` would report success without effect."""
    scene = started(writes=5)
    machine = scene.pick("follower")
    lose_last_segment(scene, machine)
    scene.run_until(lambda: status(machine).get("role") == "damaged")
    marker = machine.disk.contents(f"/{machine.name}/repair")
    wait_until_repaired(scene, machine)
    scene.serve(3)
    machine.crash(power=False)
    for path in (*files(machine, ".wal"), *files(machine, ".snapshot")):
        machine.disk.damage(path, None)
    machine.disk.damage(f"/{machine.name}/meta", machine.disk.contents(f"/{machine.name}/damaged/meta"))
    machine.disk.damage(f"/{machine.name}/repair", marker)
    model_of(scene, machine).is_damaged = True
    machine.start()
    scene.run_for(300)
    assert mentions(status(machine)["repair"]["waiting"], f"members replace {machine.name}")
    with pytest.raises(InvalidRequest, match=facts("older copy ... set-aside")):
        ask(scene, requests.replace_member(machine.name, None, None))


def test_a_repaired_node_votes_again_when_a_stuck_addition_is_canceled():
    scene = started(CALM._replace(spares=1), writes=5)
    machine, new = scene.pick("follower"), scene.cluster.add_machine("n4", joins=True)
    new.start()
    address = scene.cluster.shared.addresses["n4"]
    scene.run_until(lambda: status(new).get("role") == "joining")
    new.disk.full_until_us, new.disk.full_for_overwrites = 1 << 60, True
    ask(scene, requests.add_member("n4", address.peer, address.client, False))
    lose_last_segment(scene, machine)
    scene.run_until(lambda: replaced(scene))
    ask(scene, requests.remove_member("n4"))
    wait_until_repaired(scene, machine)


def test_a_node_that_has_just_started_does_not_suggest_that_the_cluster_is_lost():
    scene = started(writes=5)
    machine = scene.pick("follower")
    scene.cut_off(machine)
    lose_last_segment(scene, machine)
    scene.run_until(lambda: status(machine).get("role") == "damaged")
    assert "salvage" not in status(machine)["repair"]["waiting"]


# --- without the peers


def test_damage_that_snapshots_cover_needs_no_peers():
    scene = started(CALM._replace(segment_bytes=64 * 1024))
    for number, machine in enumerate(scene.machines.values()):
        machine.crash(power=True)
        flip(scene, machine, files(machine, ".wal")[0], DATA_START + 700 + 150 * number)
        machine.start()
    scene.run_until(lambda: all(actor(each, "consensus") for each in scene.machines.values()))
    assert all(actor(machine, "log_writer").status()["log_damage"] for machine in scene.machines.values())
    scene.finish()
    assert not replaced(scene)


CASES = [(file, kind) for file in FILES for kind in KINDS]


@pytest.mark.sample
@pytest.mark.parametrize(("file", "kind"), sampled(CASES, [("log-end", "delete"), ("snapshot", "flip")]))
@pytest.mark.parametrize("is_idle", sampled([False, True], [True]))
def test_running_nodes_replace_damaged_files_by_themselves(file, kind, is_idle):
    """All three are damaged at once, so a repair from peers would be impossible."""
    scene = started()
    faults = scene.cluster.faults
    if is_idle:
        scene.cluster.clients.pop("c1").stop()
    for machine in scene.machines.values():
        scene.run_until(lambda machine=machine: faults._damage_file(machine, file, kind, crash_chance=0))
    end_ms = scene.now_ms + 8_000
    while scene.cluster._has_damage():
        assert scene.now_ms < end_ms
        scene.run_for(200)
    for machine in scene.machines.values():
        machine.crash(power=True)
        machine.start()
    scene.finish()
    assert not replaced(scene)


def test_a_meta_file_that_is_rewritten_at_startup_is_reported(caplog):
    scene = started(writes=3)
    machine = scene.pick("follower")
    machine.crash(power=True)
    flip(scene, machine, f"/{machine.name}/meta", 20)
    machine.start()
    scene.run_until(lambda: status(machine).get("role") == "follower")
    assert actor(machine, "log_writer").status()["log_damage_found"] == 1
    assert mentions(caplog.text, f"/{machine.name}/meta ... rewritten ... check the disk")


@pytest.mark.parametrize("suffix", [".snapshot", ".wal"])
@pytest.mark.thorough
def test_a_leader_with_a_damaged_file_still_brings_a_new_node_up_to_date(monkeypatch, suffix):
    monkeypatch.setattr("zraft.storage.scrub.REST_MS", 1_000_000)
    monkeypatch.setattr("zraft.raft.applying.KEEP_TAIL_BYTES", 0)
    scene = started((CALM if suffix == ".snapshot" else NO_SNAPSHOTS)._replace(spares=1), writes=24)
    scene.cluster.clients.pop("c1").stop()
    scene.run_for(100)
    leader = scene.pick("leader")
    path = files(leader, suffix)[-1 if suffix == ".snapshot" else 0]
    flip(scene, leader, path, -30 if suffix == ".snapshot" else DATA_START + 200)
    scene.cluster.add_machine("n4", joins=True).start()
    address = scene.cluster.shared.addresses["n4"]
    ask(scene, requests.add_member("n4", address.peer, address.client, False))
    scene.run_until(lambda: status(scene.machines["n4"]).get("role") == "follower")
    found = actor(leader, "log_writer").status() | actor(leader, "snapshot_writer").status()
    assert found["log_damage_found"] + found["snapshot_damage_found"] == 1
