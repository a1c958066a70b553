"""Closing a watch that is in use, and using an asyncio client across event loops and forks."""

import asyncio
import os
import signal
import threading
import time

import pytest

import zraft
from tests.unit.eventually import eventually

pytestmark = pytest.mark.slow


def run(main):
    return asyncio.run(asyncio.wait_for(main, 20.0))


# ---- watches -----------------------------------------------------------------------------------------------------


def iterate(watch, seen):
    """Collect values into `seen` in another thread, followed by "the end" or the error that stopped the loop."""

    def work():
        try:
            seen.extend(change.value for change in watch)
            seen.append("the end")
        except zraft.ZraftError as error:
            seen.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    return thread


@pytest.mark.parametrize("changes", [0, 3])
@pytest.mark.usefixtures("stall_free_clock")
def test_a_watch_is_closed_while_another_thread_iterates_over_it(node, changes, client):
    watch = client.watch("k")
    seen = []
    thread = iterate(watch, seen)
    for number in range(changes):
        client.set("k", str(number))
    eventually(lambda: len(seen) == changes)
    time.sleep(0.05)  # so that the thread is waiting again
    started = time.monotonic()
    watch.close()
    thread.join(10.0)
    assert time.monotonic() - started < 0.5
    assert seen[-1] == "the end"
    assert seen[:-1] == [b"%d" % number for number in range(changes)]
    watch.close()
    assert list(watch) == []
    with pytest.raises(zraft.Closed, match="this watch is closed"):
        watch.next(1.0)


def test_a_watch_of_a_closed_client_raises_closed(node):
    client = zraft.Client(node.endpoint)
    watch = client.watch("k")
    seen = []
    thread = iterate(watch, seen)
    time.sleep(0.05)
    client.close()
    thread.join(10.0)
    (error,) = seen
    assert isinstance(error, zraft.Closed) and "this client is closed" in str(error)
    for _ in range(2):
        with pytest.raises(zraft.Closed, match="this client is closed"):
            watch.next(1.0)


@pytest.mark.usefixtures("stall_free_clock")
def test_a_watch_can_be_closed_while_no_node_is_reachable():
    with zraft.Client("tcp://127.0.0.1:1") as client:
        watch = client.watch("k", since=0)
        seen = []
        thread = iterate(watch, seen)
        time.sleep(0.05)
        started = time.monotonic()
        watch.close()
        thread.join(10.0)
        assert time.monotonic() - started < 0.5
        assert seen == ["the end"]


@pytest.mark.usefixtures("stall_free_clock")
async def test_an_async_watch_can_be_closed_by_another_task(node):
    async with zraft.AsyncClient(node.endpoint) as client:
        watch = await client.watch("k")

        async def work():
            async for change in watch:
                seen.append(change.value)

        seen = []
        task = asyncio.ensure_future(work())
        await client.set("k", "v")
        await asyncio.to_thread(eventually, lambda: seen)
        await watch.close()
        await watch.close()
        await asyncio.wait_for(task, 1.0)
        assert seen == [b"v"]
        with pytest.raises(zraft.Closed, match="this watch is closed"):
            await watch.next(1.0)
        other = await client.watch("k")
    with pytest.raises(zraft.Closed, match="this client is closed"):
        await other.next(1.0)


@pytest.mark.usefixtures("stall_free_clock")
async def test_an_async_watch_can_be_closed_while_no_node_is_reachable():
    async with zraft.AsyncClient("tcp://127.0.0.1:1") as client:
        watch = await client.watch("k", since=0)

        async def work():
            return [change async for change in watch]

        task = asyncio.ensure_future(work())
        await asyncio.sleep(0.05)
        await watch.close()
        assert await asyncio.wait_for(task, 1.0) == []


# ---- event loops -------------------------------------------------------------------------------------------------


def test_a_second_event_loop_is_rejected_with_a_clear_error(node):
    client = zraft.AsyncClient(node.endpoint)
    watches = []

    async def first():
        await client.set("k", "v")
        watches.append(await client.watch("k"))

    async def second(words):
        for call in (client.get("k"), client.status(), client.watch("k"), watches[0].next(1.0)):
            with pytest.raises(zraft.InvalidRequest, match=words):
                await call

    async def two_at_a_time():
        await first()
        await asyncio.to_thread(run, second("another event loop"))
        assert await client.get("k") == b"v"

    run(two_at_a_time())
    run(second("closed event loop"))
    run(watches[0].close())
    run(client.close())
    with pytest.raises(zraft.Closed):
        run(client.get("k"))


async def test_an_async_client_works_in_the_event_loop_of_a_forked_process(node):
    client = zraft.AsyncClient(node.endpoint)

    async def in_child(watch):
        await client.set("k", "child")
        change = await watch.next(10.0)
        await client.close()
        return change.value == b"child" and await asyncio.sleep(0.1, True)

    await client.set("k", "parent")
    watch = await client.watch("k")
    child = os.fork()
    if child == 0:
        try:
            os._exit(0 if run(in_child(watch)) else 1)
        finally:
            os._exit(2)
    _, status = await asyncio.to_thread(os.waitpid, child, 0)
    assert status == 0
    assert (await watch.next(10.0)).value == b"child"
    assert await client.set("k", "parent again") == 3
    assert node.store.sessions_opened == 2
    await client.close()


def test_the_async_client_recovers_from_an_exception_in_a_signal_handler(node, monkeypatch):
    """The exception can interrupt the client at any point, leaving its state inconsistent."""

    class TimeLimit(BaseException):
        pass

    async def use(client):
        return await client.get("k")

    loop = asyncio.new_event_loop()
    client = zraft.AsyncClient(node.endpoint, timeout=60.0)
    loop.run_until_complete(client.set("k", "v"))
    interrupt = lambda *_: signal.raise_signal(signal.SIGALRM)  # noqa: E731

    def end(*_):
        raise TimeLimit

    before = signal.signal(signal.SIGALRM, end)
    try:
        with monkeypatch.context() as patched:
            patched.setattr(client._runner._core, "on_frame", interrupt)
            loop.set_exception_handler(lambda *_: None)
            with pytest.raises(zraft.Unavailable, match="TimeLimit"):
                loop.run_until_complete(use(client))
        assert loop.run_until_complete(use(client)) == b"v"
    finally:
        signal.signal(signal.SIGALRM, before)
        loop.run_until_complete(client.close())
        loop.close()
