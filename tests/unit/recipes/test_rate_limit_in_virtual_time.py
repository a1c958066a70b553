"""Rate limits on a simulated cluster: their windows under faults, and what waiting costs."""

import asyncio
from bisect import bisect_right
from collections import Counter
from contextlib import suppress
from itertools import pairwise
from random import Random

import pytest

from tests.unit.client.batches import singles
from zraft import OutcomeUnknown, Unavailable
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import unpack_requests
from zraft.recipes import AsyncRateLimit
from zraft.recipes.rate_limit import WAITER_TTL, ZERO
from zraft.sim.checks.availability import leader_of
from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.transcript import Trace
from zraft.sim.workloads.event_loop import recipes_in_virtual_time
from zraft.sim.workloads.programs import Program

pytestmark = pytest.mark.slow

STEP = 0.005


class Scene:
    """Programs that share a limit. It records when each window began, and when `acquire` succeeded."""

    def __init__(self, limit, per, seed=1):
        self.limit, self.per = limit, per
        self.window = b"a/.window/%d" % (per * 1000)
        options = Options(clients=0, spares=0, faults=("kill-actor",), fault_interval_ms=1_000_000_000)
        self.cluster = SimCluster(seed, options, Trace())
        self.cluster.begin()
        self.programs, self.network = self.cluster.coordination.programs, self.cluster.network
        self.reference = self.cluster.invariants.reference
        self.admissions, self.order, self.windows = [], [], []
        self.cost = Counter()
        self.holds_responses, self.holds_after_a_write, self._held = set(), set(), []
        self._checked = self._started = 0
        self._send, self.network.send_client = self.network.send_client, self._count
        self._transact, self.reference._transact = self.reference._transact, self._count_transaction
        self.advance(1)

    def _count_transaction(self, transaction):
        self.cost["transactions"] += 1  # a client joins them into batches, which would hide a herd
        self._transact(transaction)

    def _count(self, sender, receiver, frame, is_response):
        if not is_response:
            kinds = [kind for _, kind, _ in singles(unpack_requests(frame))]
            self.cost.update(requests=len(kinds), reads=kinds.count(RequestKind.READ))
            if sender in self.holds_after_a_write and {RequestKind.WRITE, RequestKind.COMMAND} & set(kinds):
                self.holds_after_a_write.remove(sender)
                self.holds_responses.add(sender)
        elif receiver in self.holds_responses:
            self._held.append((sender, receiver, frame, True))
            return True
        return self._send(sender, receiver, frame, is_response)

    def deliver_responses(self):
        self.holds_responses.clear()
        while self._held:
            self._send(*self._held.pop(0))

    @property
    def now(self):
        return self.cluster.scheduler.now_us / 1e6

    @property
    def keys(self):
        return {key for key, value in {each.key: each.value for each in self.reference.changes}.items() if value}

    def start(self, main):
        """Run `main(limit)` in a new program."""

        async def run(program):
            await program.client.txn([], [])  # connects, and opens a session
            return await main(AsyncRateLimit(program.client, "a", self.limit, self.per))

        self._started += 1
        name = f"p{self._started}"
        program = self.programs[name] = Program(self.cluster.shared, self.network, name, run)
        self.advance(0.1)
        return program

    async def acquire(self, limit, label=None, **options):
        if is_admitted := await limit.acquire(**options):
            self.admissions.append(self.now)
            self.order.append(label)
        return is_admitted

    def call(self, times=1, **options):
        async def main(limit):
            return await asyncio.gather(*(self.acquire(limit, **options) for _ in range(times)))

        return self.start(main)

    def advance(self, seconds):
        for _ in range(round(seconds / STEP)):
            before, entries = self.now, len(self.reference.revision_at)
            self.cluster.advance(int(STEP * 1e6))
            self.cost["entries"] += len(self.reference.revision_at) - entries
            for change in self.reference.changes[self._checked :]:
                if change.key == self.window and change.value is not None:
                    assert 0 < int(change.value) - ZERO <= self.limit
                    if change.previous is None:
                        self.windows.append(before)
            self._checked = len(self.reference.changes)

    def cost_until(self, time):
        self.cost.clear()
        self.advance(time - self.now)
        return self.cost

    def per_window(self):
        """Count the successes by the window in which the caller learned of them."""
        counts = Counter(bisect_right(self.windows, time) for time in self.admissions)
        return [counts[number + 1] for number in range(len(self.windows))]

    def crash(self, followers, seconds):
        """Take the leader and some followers down."""
        while (leader := leader_of(self.cluster.machines.values())) is None:
            self.advance(0.05)
        names = [leader.id, *[name for name in self.cluster.shared.names if name != leader.id][:followers]]
        for name in names:
            self.cluster.machines[name].crash(False)
        self.advance(seconds)
        for name in names:
            self.cluster.machines[name].start()


@pytest.fixture
def new_scene():
    scenes = []
    with recipes_in_virtual_time():
        yield lambda *arguments: scenes.append(Scene(*arguments)) or scenes[-1]
        for scene in scenes:
            scene.cluster.coordination.end()


def test_two_hundred_waiters_cause_no_herd_and_leave_nothing(new_scene):
    scene = new_scene(20, 1)
    for _ in range(10):
        scene.call(times=20)
    scene.advance(11)
    assert scene.per_window() == [20] * 10
    assert scene.cost <= Counter(requests=12 * 200, reads=3 * 200, transactions=5 * 200, entries=2 * 200)
    scene.advance(WAITER_TTL)
    assert scene.keys == set() and not scene.reference.leases


def test_waiters_do_not_poll_and_the_end_of_a_window_wakes_one(new_scene):
    scene = new_scene(1, 10)
    for _ in range(10):
        scene.call(times=20)
    scene.advance(2)
    end = scene.windows[0] + scene.per
    cost = scene.cost_until(end - 0.1)
    assert cost["transactions"] == cost["reads"] == 0  # they only renew their leases and watches
    cost = scene.cost_until(end + 0.5)
    assert scene.per_window() == [1, 1] and cost["transactions"] <= 3 and cost["reads"] <= 2


def test_waiters_keep_their_order_beside_a_greedy_caller(new_scene):
    scene = new_scene(1, 1.5)

    async def greedy(limit):
        while True:
            await scene.acquire(limit, "greedy", blocking=False)
            await asyncio.sleep(max(0, scene.windows[-1] + scene.per - 0.05 - scene.now))

    scene.call(label="first")
    for label in range(3):
        scene.call(label=label)
    scene.start(greedy)
    scene.advance(6.5)
    assert scene.order == ["first", 0, 1, 2, "greedy"]
    assert all(1.5 - STEP <= later - earlier < 1.7 for earlier, later in pairwise(scene.windows))


def test_a_line_wastes_at_most_the_room_of_its_waiters(new_scene):
    scene = new_scene(400, 1)

    async def loop(limit):
        while True:
            await scene.acquire(limit)

    scene.start(lambda limit: asyncio.gather(*(loop(limit) for _ in range(30))))
    scene.advance(2)
    assert scene.per_window()[0] == 400 and scene.per_window()[1] >= 400 - 30


def test_a_line_drains_although_the_limit_exceeds_the_rate_of_commits(new_scene):
    """With 50 ms for each response, one line would admit about 7 callers a second, and grow for ever."""
    scene = new_scene(60, 1)

    async def burst_and_half_the_limit(limit):
        async with asyncio.TaskGroup() as calls:
            for count in [150, *[3] * 60]:
                for _ in range(count):
                    calls.create_task(scene.acquire(limit))
                await asyncio.sleep(0.1)

    program = scene.start(burst_and_half_the_limit)
    for _ in range(130):
        scene.deliver_responses()
        scene.holds_responses.add(program.name)
        scene.advance(0.05)
    assert len(scene.admissions) >= 280 and max(scene.per_window()) <= 60


def test_a_burst_of_new_callers_leaves_room_for_a_slow_waiter(new_scene):
    scene = new_scene(3, 2)
    scene.call(times=3)
    scene.holds_responses.add(scene.call(label="waiter").name)
    scene.advance(2.1)
    scene.call(times=10, blocking=False)
    scene.deliver_responses()
    scene.advance(0.5)
    assert scene.per_window() == [3, 3] and scene.order[-1] == "waiter"


@pytest.mark.parametrize("end", ["timeout", "cancel", "kill"])
def test_a_waiter_that_ends_passes_its_place_on(new_scene, end):
    scene = new_scene(1, 2)

    async def canceled(limit):
        with suppress(TimeoutError):
            async with asyncio.timeout(3):
                await scene.acquire(limit)

    scene.call(times=2)
    first = scene.start(canceled) if end == "cancel" else scene.call(timeout=3)
    scene.call(label="next")
    if end == "kill":
        scene.programs.pop(first.name).kill()
    scene.advance(WAITER_TTL + 0.2 if end == "kill" else 4)
    assert scene.order == [None, None, "next"] and scene.keys == {b"a/.window", scene.window}
    assert end != "timeout" or first.task.result() == [False]


@pytest.mark.parametrize("opens", [True, False])
@pytest.mark.parametrize("late_seconds", [1.5, 3], ids=["late", "outcome unknown"])
def test_a_caller_whose_response_misses_its_window_is_counted_again(new_scene, opens, late_seconds):
    scene = new_scene(2, 1.2)

    async def main(limit):
        scene.holds_after_a_write.add(f"p{2 - opens}")
        await scene.acquire(limit, "late")

    if not opens:
        scene.call()
    scene.start(main)
    scene.advance(late_seconds)
    scene.call(times=2)
    scene.deliver_responses()
    scene.advance(3)
    assert scene.order[-1] == "late" and max(scene.per_window()) == 2


def test_a_window_that_was_reset_does_not_vouch_for_a_late_response_from_another(new_scene):
    scene = new_scene(2, 3600)

    async def main(limit):
        client = limit._client.root
        await limit.acquire()
        await client.delete_prefix("a/.window")
        await client.set(scene.window, str(ZERO + 1), ttl=1)  # as `import` writes it
        scene.holds_after_a_write.add("p1")
        await scene.acquire(limit, "late")

    scene.start(main)
    scene.advance(1.2)
    scene.call(times=2)
    scene.deliver_responses()
    scene.advance(2)
    assert scene.order == [None, None]


@pytest.mark.parametrize("options", [{"blocking": False}, {"timeout": 0.3}])
def test_refused_calls_write_nothing(new_scene, options):
    scene = new_scene(5, 60)
    scene.call(times=5)

    async def main(limit):
        assert not await limit.acquire(blocking=False)  # from here on, the client knows that the window is full
        await asyncio.sleep(0.2)
        return [await AsyncRateLimit(limit._client.root, "a", 5, 60).acquire(**options) for _ in range(3)]

    program = scene.start(main)
    assert scene.cost_until(scene.now + 1.5)["transactions"] == 0
    assert program.task.result() == [False] * 3


def test_a_call_succeeds_after_the_time_that_retry_after_names(new_scene):
    scene = new_scene(5, 1.3)

    async def main(limit):
        for _ in range(4):
            assert await limit.acquire(0, cost=3)
            await asyncio.sleep(0.3)
            assert (await limit.remaining(), await limit.retry_after(cost=2)) == (2, 0)
            assert (seconds := await limit.retry_after(cost=3)) == pytest.approx(1, abs=0.1)
            await asyncio.sleep(seconds)

    program = scene.start(main)
    scene.advance(6)
    program.task.result()


def test_a_short_period_and_a_long_one_both_hold_under_one_name(new_scene):
    scene = new_scene(2, 1)

    async def main(limit):
        hourly = AsyncRateLimit(limit._client.root, "a", 7, 3600)
        while await hourly.acquire(0):
            await scene.acquire(limit)
        await asyncio.sleep(1.5)
        return await limit.remaining(), await hourly.remaining()

    program = scene.start(main)
    scene.advance(5.5)
    assert scene.per_window() == [2, 2, 2, 1] and program.task.result() == (2, 0)


def test_a_call_without_a_wait_does_not_fail_at_the_end_of_a_window(new_scene):
    scene = new_scene(10_000, 1)

    async def main(limit):
        while len(scene.windows) < 5:
            assert await scene.acquire(limit, blocking=False)
            await asyncio.sleep(max(0, max(scene.windows, default=0) + scene.per - 0.1 - scene.now))

    program = scene.start(main)
    scene.advance(6)
    assert program.task.done()


@pytest.mark.parametrize("options", [{"blocking": False}, {"timeout": 0.2}])
def test_a_call_without_a_wait_outlasts_an_election(new_scene, options):
    scene = new_scene(1000, 60)

    async def main(limit):
        for _ in range(20):
            assert await limit.acquire(**options)
            await asyncio.sleep(0.05)

    program = scene.start(main)
    scene.crash(0, 3)
    program.task.result()


def test_a_wait_outlasts_an_outage_unless_it_has_a_timeout(new_scene):
    scene = new_scene(1, 2)

    async def impatient(limit):
        await asyncio.sleep(1)
        with pytest.raises((Unavailable, OutcomeUnknown), match="acquire on 'a'"):
            await limit.acquire(1)

    scene.call(times=3)
    program = scene.start(impatient)
    scene.crash(2, 2 * WAITER_TTL)
    assert program.task.done()
    scene.advance(3 * WAITER_TTL)
    assert len(scene.admissions) == 3 and max(scene.per_window()) == 1 and scene.keys == set()


def test_a_waiter_survives_a_compaction_of_the_end_of_its_window(new_scene):
    scene = new_scene(1, 1)

    async def compact(limit):
        client = limit._client.root
        await client.set("other", "v")
        await client.compact_history(await client.set("other", "w"))

    scene.call()
    waiter = scene.call()
    for node in scene.cluster.shared.names:
        scene.network.cut_link(node, waiter.name, hold=False)
    scene.advance(1.2)
    scene.start(compact)
    scene.network.heal()
    scene.advance(2 * WAITER_TTL)
    assert waiter.task.result() == [True]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.repetition) for seed in range(2, 12))])
def test_no_window_exceeds_the_limit_under_faults(new_scene, seed):
    rng = Random(seed)
    scene = new_scene(rng.randint(1, 5), rng.choice([1, 1.5]), seed)

    async def loop(limit):
        while True:
            with suppress(Unavailable, OutcomeUnknown, TimeoutError):
                async with asyncio.timeout(rng.choice([None, rng.uniform(0, 3)])):
                    await scene.acquire(limit, timeout=rng.choice([None, None, 0, 1]))
            await asyncio.sleep(0.05)

    def join():
        scene.start(lambda limit: asyncio.gather(*(loop(limit) for _ in range(3))))

    def kill():
        scene.programs.pop(rng.choice(sorted(scene.programs))).kill()
        join()

    def delay_responses():
        scene.holds_responses.add(rng.choice(sorted(scene.programs)))
        scene.advance(rng.uniform(0.5, 4))
        scene.deliver_responses()

    for _ in range(3):
        join()
    faults = [kill, delay_responses, delay_responses, lambda: scene.crash(0, 1), lambda: scene.crash(1, 7)]
    for fault in rng.sample(faults, len(faults)):
        scene.advance(rng.uniform(1, 3))
        fault()
    scene.advance(2 * WAITER_TTL)
    assert max(scene.per_window()) == scene.limit == scene.per_window()[-2]
    for name in list(scene.programs):
        scene.programs.pop(name).kill()
    scene.advance(WAITER_TTL + 1)
    assert scene.keys == set()
