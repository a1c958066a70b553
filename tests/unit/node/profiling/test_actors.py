"""The profiled stages of a write add up to its total time, and profiling survives actor crashes."""

import itertools

import pytest

from tests.sampling import sampled
from tests.unit.actors.simulated import OPTIONS, Scene, actor, process_of, tiny_chunks
from zraft.actors.assembly import ActorClasses
from zraft.messages import Timestamps
from zraft.node.profiling import stages
from zraft.node.profiling.actors import ProfiledApplier, ProfiledConsensus, ProfiledFrontend
from zraft.node.profiling.histogram import Histogram
from zraft.node.profiling.stages import STAGES, Stages, Stopwatch
from zraft.sim.cluster import SimCluster

EVERY = 3
IN_ORDER = ("frontend", "to consensus", "consensus", "to applier", "apply", "to frontend", "reply")


@pytest.fixture
def recorders(monkeypatch):
    """The `Stages` of each node. The clock advances on every read, so all timestamps differ."""
    clock = itertools.count().__next__
    made = {f"n{number}": Stages() for number in (1, 2, 3)}

    def profiled(made_by):
        return lambda context, *arguments: made_by(Stopwatch(EVERY, clock), context, *arguments)

    def frontend(context, *arguments):
        return ProfiledFrontend(made[context._slot.machine], Stopwatch(EVERY, clock), context, *arguments)

    classes = ActorClasses(frontend, profiled(ProfiledConsensus), profiled(ProfiledApplier))
    monkeypatch.setattr(SimCluster, "classes", classes)
    with tiny_chunks():
        yield made


def times(recorder):
    report = recorder.report()["stages"]
    return {name: Histogram.from_json(report[name]) for name in STAGES}


def load(seed, options=OPTIONS):
    """Return a cluster with eight concurrent writes, and its leader."""
    scene = Scene(seed, options._replace(clients=4, client_window=2)).begin()
    return scene, scene.pick("leader")


@pytest.mark.slow
def test_stages_add_up_to_the_total_time(recorders):
    scene, leader = load(0, OPTIONS._replace(snapshot_entries=100, segment_bytes=64 * 1024))
    scene.serve(500)
    scene.finish()
    found = times(recorders[leader.name])
    timed = found["node"].count
    assert timed >= 90 / EVERY / 3, "tokens go to reads and status requests, too"
    assert {histogram.count for histogram in found.values()} == {timed}
    in_parallel = max(found["log"].total_us, found["network"].total_us)
    in_order = sum(found[name].total_us for name in IN_ORDER)
    assert (
        in_order + in_parallel
        <= found["node"].total_us
        <= in_order + sum(found[name].total_us for name in ("log", "network"))
    )
    for name in IN_ORDER:
        assert found[name].total_us >= timed, f"{name} takes its time"
    for node in scene.machines:
        writes = Histogram.from_json(recorders[node].report()["log_writes"])
        assert writes.count >= 90 / 8 and writes.total_us > 0, f"{node} times the writes of its log"
        assert node == leader.name or not times(recorders[node])["node"].count


def test_a_write_on_its_own_is_timed_exactly():
    """The timestamps of consensus and the applier may reach the frontend after the response has left."""
    recorder = Stages()
    for points in (
        {stages.ARRIVED: 5, stages.PROPOSED: 10, stages.RESPONDED: 351, stages.DELIVERED: 353},
        {stages.APPLYING: 340, stages.APPLIED: 350},
        {stages.TAKEN: 30, stages.SENT: 35, stages.COMMITTED: 235, stages.DURABLE: 335},
    ):
        recorder.add(Timestamps(tuple((7, *stamp) for stamp in points.items()), ()))
    assert {name: histogram.total_us for name, histogram in times(recorder).items()} == {
        "frontend": 5, "to consensus": 20, "consensus": 5, "log": 300, "network": 200, "to applier": 5, "apply": 10,
        "to frontend": 1, "reply": 2, "node": 348,
    }  # fmt: skip


@pytest.mark.sample(1)
@pytest.mark.thorough
@pytest.mark.parametrize("name", sampled(["frontend", "consensus", "applier", "log_writer"], ["consensus"]))
def test_profiling_survives_actor_crashes(recorders, monkeypatch, name):
    monkeypatch.setattr(stages, "MAX_OPEN", 4)
    scene, leader = load(name)
    for round_number in range(3):
        scene.serve(20)
        process_of(leader).ask_kill(name, round_number)
    scene.run_until(lambda: actor(leader, name) is not None)
    scene.serve(40)
    scene.finish()
    for recorder in recorders.values():
        assert len(recorder._open) <= 4
        assert all(histogram.max_us < 10**7 for histogram in times(recorder).values())


def test_rejected_writes_are_not_counted():
    recorder = Stages()
    points = (stages.ARRIVED, stages.PROPOSED, stages.RESPONDED, stages.DELIVERED)
    recorder.add(Timestamps(tuple((1, point, 0) for point in points), ()))
    assert not times(recorder)["node"].count
