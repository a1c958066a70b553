"""The election timer ticks at the requested interval once consensus has armed it."""

from tests.unit.fake_bus import Clock, FakeContext, deliver
from zraft.actors.election_timer import ElectionTimer
from zraft.messages import Arm, CpuSample, Tick


class Scene:
    def __init__(self):
        self.clock = Clock()
        self.context = FakeContext("election_timer", clock=self.clock)
        self.actor = ElectionTimer(self.context)
        self.actor.on_start()

    def wake(self, late_ms=0):
        assert self.actor.wakeup_ms is not None
        self.clock.now_ms, self.actor.wakeup_ms = self.actor.wakeup_ms + late_ms, None
        self.actor.on_wakeup(self.clock.now_ms)
        self.actor.end_batch()
        return self.context.taken()


def test_an_unarmed_timer_never_wakes():
    assert Scene().actor.wakeup_ms is None


def test_an_armed_timer_ticks_immediately_and_then_periodically():
    scene = Scene()
    began_ms = scene.clock.now_ms
    deliver(scene.actor, "consensus", Arm(12))
    ticks = [scene.wake() for _ in range(3)]
    assert ticks == [[("consensus", Tick(began_ms + 12 * number))] for number in range(3)]


def test_missed_ticks_are_coalesced():
    scene = Scene()
    deliver(scene.actor, "consensus", Arm(12))
    scene.wake()
    assert scene.wake(late_ms=500) == [("consensus", Tick(scene.clock.now_ms))]
    assert scene.actor.wakeup_ms == scene.clock.now_ms + 12


def test_a_timer_without_ticks_still_takes_samples():
    scene = Scene()
    deliver(scene.actor, "consensus", Arm(12))
    deliver(scene.actor, "consensus", Arm(None))
    began_ms = scene.clock.now_ms
    assert {type(message) for _ in range(20) for _, message in scene.wake()} == {CpuSample}
    assert scene.clock.now_ms - began_ms > 1_500


def test_a_consensus_restart_disarms_the_timer():
    scene = Scene()
    deliver(scene.actor, "consensus", Arm(12))
    scene.actor.on_neighbour_restarted("consensus")
    assert scene.actor.wakeup_ms is None
    deliver(scene.actor, "consensus", Arm(30))
    scene.wake()
    assert scene.actor.wakeup_ms == scene.clock.now_ms + 30


def test_an_unrelated_restart_keeps_the_timer_running():
    scene = Scene()
    deliver(scene.actor, "consensus", Arm(12))
    scene.actor.on_neighbour_restarted("log_writer")
    assert scene.wake()


def test_a_cpu_limit_shows_in_the_samples_even_if_every_tick_is_on_time():
    scene = Scene()
    scene.actor = ElectionTimer(scene.context, cpu_ms=lambda: scene.clock.now_ms // 10)
    deliver(scene.actor, "consensus", Arm(100))
    samples = []
    while len(samples) < 20:
        into_period_ms = scene.actor.wakeup_ms % 100  # the process runs for the first 10 ms of each 100
        sent = scene.wake(late_ms=0 if into_period_ms < 10 else 100 - into_period_ms)
        samples += [message for _, message in sent if type(message) is CpuSample]
    assert 30 < sum(sample.wait_ms for sample in samples) / len(samples) < 55
    assert {sample.busy_percent for sample in samples} <= {9, 10}
