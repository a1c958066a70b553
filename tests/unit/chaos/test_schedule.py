"""Schedules depend only on the seed, have every kind of fault, and leave the cluster time to serve."""

import subprocess
import sys
from collections import Counter

import pytest

from zraft.chaos.injector import choose_victim
from zraft.chaos.schedule import KINDS, LINK_KINDS, PROCESS_KINDS, make_schedule
from zraft.node.config import ACTORS

THREE, FIVE = ("n1", "n2", "n3"), ("n1", "n2", "n3", "n4", "n5")


def schedule(seed, kinds=KINDS, seconds=60.0):
    return make_schedule(seed, kinds, THREE, ACTORS, seconds)


@pytest.mark.slow
def test_equal_seeds_give_equal_schedules_in_any_process():
    code = (
        "from zraft.chaos.schedule import *; from zraft.node.config import ACTORS; "
        "print(make_schedule(7, KINDS, ('n1', 'n2', 'n3'), ACTORS, 60.0))"
    )
    texts = {
        subprocess.check_output([sys.executable, "-c", code], env={"PYTHONHASHSEED": seed}, text=True)
        for seed in ("1", "2")
    }
    assert texts == {f"{schedule(7)}\n"}
    assert schedule(7) != schedule(8)


@pytest.mark.parametrize("nodes", [THREE, FIVE])
def test_every_actor_is_killed_three_times_in_a_minute(nodes):
    for seed in range(20):
        faults = make_schedule(seed, ["actors"], nodes, ACTORS, 60.0)
        deaths = Counter((fault.whom, fault.parameters["actor"]) for fault in faults)
        assert len(deaths) == len(nodes) * len(ACTORS) and min(deaths.values()) >= 3
        kill_points = {fault.parameters["boundary"] for fault in faults}
        assert 0 in kill_points and len(kill_points) > 3, "kills happen both between and within handlers"


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [12.0, 60.0, 300.0])
def test_every_kind_occurs_and_ends_within_the_run(seconds):
    for seed in range(50):
        faults = schedule(seed, seconds=seconds)
        assert {fault.kind for fault in faults} == set(KINDS), seed
        assert all(fault.at_s > 0 and fault.at_s + fault.for_s <= seconds for fault in faults)
        assert faults == sorted(faults, key=lambda fault: fault.at_s)


@pytest.mark.slow
@pytest.mark.parametrize("kinds", [PROCESS_KINDS, LINK_KINDS])
def test_faults_of_one_sequence_do_not_overlap(kinds):
    for seed in range(20):
        own = [fault for fault in schedule(seed, seconds=300.0) if fault.kind in kinds]
        for before, after in zip(own, own[1:], strict=False):
            assert before.at_s + before.for_s < after.at_s


def test_only_requested_kinds_are_scheduled():
    assert {fault.kind for fault in schedule(1, ("nodes", "drop"))} == {"nodes", "drop"}
    assert schedule(1, ()) == []


@pytest.mark.parametrize(
    ("deaths", "victim"),
    [
        ({}, "applier"),
        ({"applier": 2, "frontend": 0}, "applier"),
        ({"applier": 3, "frontend": 3, "transport": 2}, "transport"),
        ({"applier": 3, "frontend": 3, "transport": 3}, "applier"),
        ({"applier": 3, "frontend": 3, "transport": 3, "immortal": 0}, "applier"),
        ({"applier": 4, "transport": 3}, "frontend"),
    ],
)
def test_kill_is_redirected_to_an_actor_below_the_minimum(deaths, victim):
    assert choose_victim("applier", {"applier", "frontend", "transport"}, deaths) == victim


def test_damage_does_not_change_the_other_faults_of_a_seed():
    others = [kind for kind in KINDS if kind != "damage"]
    assert [fault for fault in schedule(7) if fault.kind != "damage"] == schedule(7, others)


def test_a_long_run_has_every_kind_of_damage_and_leaves_time_to_find_it():
    faults = schedule(7, ["damage"], 300.0)
    assert len({(fault.parameters["file"], fault.parameters["kind"]) for fault in faults}) == 16
    running = [fault.at_s for fault in faults if not fault.parameters["stopped"]]
    assert 0 < len(running) < len(faults) and max(running) <= 280.0
