"""The runner's timer, which may rely only on what every event loop promises."""

import asyncio
from math import inf
from random import Random
from types import SimpleNamespace

import pytest

from zraft import AsyncClient
from zraft.client.core.core import ClientCore
from zraft.client.io.event_loop import EventLoopRunner
from zraft.client.io.sockets import POLLIN, Sockets
from zraft.net.dealer import Dealer


class Alarm(ClientCore):
    """A core that sends nothing, and has one timer."""

    def __init__(self):
        super().__init__(["tcp://127.0.0.1:1"], Random(0))
        self.runner = EventLoopRunner(self, asyncio.get_running_loop(), Sockets())
        self.rang = asyncio.Event()
        self.ticks = 0
        self._delay = None
        self._due_at = None

    async def set(self, delay):
        """Start the timer in the runner's next run, so that a busy machine cannot make it expire before."""
        self._delay = delay
        self.rang.clear()
        self.runner.act(lambda core: None)
        await asyncio.sleep(0)

    def tick(self, now):
        self.ticks += 1
        if self._delay is not None:
            self._due_at = now + self._delay
            self._delay = None
        elif self._due_at is not None and now >= self._due_at:
            self._due_at = None
            self.rang.set()

    def frames_to_send(self, now):
        return []

    def next_wakeup(self, now):
        return self._due_at


async def test_the_tests_run_on_the_selected_loop(loop_kind):
    assert type(asyncio.get_running_loop()).__module__.startswith(loop_kind)


def test_so_do_those_that_start_a_loop(request):
    asyncio.run(test_the_tests_run_on_the_selected_loop(request.node.callspec.params["loop_kind"]))


@pytest.mark.parametrize("delay", [-1.0, 0.0, 0.0004, 0.0024])
async def test_a_timer_that_is_due_or_rounded_down_fires_without_spinning(delay):
    alarm = Alarm()
    for _ in range(5):
        alarm.ticks = 0
        await alarm.set(delay)
        await asyncio.wait_for(alarm.rang.wait(), 10)
        assert alarm.runner.works()
        assert alarm.ticks <= 4


@pytest.mark.parametrize("delays", [(3600, 0.002), (0.002, 0.01)], ids=["earlier", "later"])
async def test_a_timer_can_move(delays):
    alarm = Alarm()
    for delay in delays:
        await alarm.set(delay)
    await asyncio.wait_for(alarm.rang.wait(), 10)
    assert alarm.runner.works()


@pytest.mark.parametrize("is_busy", [False, True])
async def test_only_an_idle_client_moves_its_timer_to_a_later_time(is_busy):
    """Otherwise the response to each renewal would leave a timer that wakes the process for nothing."""
    alarm = Alarm()
    await alarm.set(0.0)
    await asyncio.wait_for(alarm.rang.wait(), 10)
    if is_busy:
        await alarm.set(1000)
    for delay in (1000, 2000):
        alarm._delay = delay
        alarm.runner._pump()  # as after a frame
    assert (alarm.runner._timer_at == alarm._due_at) is not is_busy


@pytest.mark.parametrize(("is_sent", "ticks"), [(True, 1), (False, 2)])
async def test_only_a_failed_send_causes_a_second_iteration(monkeypatch, is_sent, ticks):
    alarm, frames = Alarm(), iter(["frame"])
    monkeypatch.setattr(alarm, "frames_to_send", lambda now: frames)
    monkeypatch.setattr(Sockets, "send", lambda *_: is_sent)
    await alarm.set(3600)
    assert alarm.ticks == ticks


@pytest.mark.parametrize("needs", [[False], [False, False], [True, False], [False, True]], ids=str)
async def test_frames_cause_an_iteration_if_any_of_them_needs_one(monkeypatch, needs):
    alarm, frames = Alarm(), list(needs)
    sockets = alarm.runner._sockets
    sockets.by_endpoint["node"] = SimpleNamespace(getsockopt=lambda _: POLLIN if frames else 0)
    sockets.dealers["node"] = SimpleNamespace(receive=lambda: frames.pop(0))
    monkeypatch.setattr(alarm.runner, "_watch", lambda: None)
    monkeypatch.setattr(alarm, "on_frame", lambda endpoint, frame, now: frame)
    alarm.runner._pump("node")
    assert (frames, alarm.ticks) == ([], any(needs))


async def test_a_response_that_arrives_during_its_send_is_not_missed(node, monkeypatch):
    """Any operation on a socket may consume the edge of its descriptor, so no later event would announce it."""
    send = Dealer.send

    def send_slowly(dealer, frame):
        is_sent = send(dealer, frame)
        if is_sent:
            dealer.socket.poll(1_000)
        return is_sent

    async with AsyncClient(node.endpoint, timeout=60) as client:
        await client.set("k", "v")
        runner = client._running(asyncio.get_running_loop())
        with monkeypatch.context() as patch:
            patch.setattr(Dealer, "send", send_slowly)
            patch.setattr(runner, "_set_timer", lambda _: None)  # a ping's timer would find the response too
            runner._timer.cancel()
            runner._timer_at = inf
            assert await asyncio.wait_for(client.get("k"), 20) == b"v"
