"""The signal on which a task waits."""

import asyncio
from math import inf

from zraft.client.waiting import TASKS


async def test_a_signal_wakes_its_waiter_and_stays_set():
    signal = TASKS.signal()
    asyncio.get_running_loop().call_soon(signal.set)
    assert await signal.wait(inf)
    signal.set()
    assert await signal.wait(inf)


async def test_a_signal_works_after_a_timeout_and_a_cancellation():
    signal = TASKS.signal()
    assert not await signal.wait(-1)
    waiter = asyncio.create_task(signal.wait(inf))
    await asyncio.sleep(0)
    waiter.cancel()
    await asyncio.wait([waiter])
    assert waiter.cancelled() and not await signal.wait(0)
    signal.set()
    assert await signal.wait(0)


def test_setting_a_signal_does_nothing_after_its_loop_is_closed():
    async def start_waiting():
        signal = TASKS.signal()
        waiting = signal.wait(inf)
        woken = waiting.send(None)
        woken.add_done_callback(print)  # as a task does
        return signal, waiting, woken

    signal, waiting, woken = asyncio.run(start_waiting())
    signal.set()
    assert not woken.done()
    waiting.close()
