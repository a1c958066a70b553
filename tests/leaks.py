"""Fails a test that leaves an asyncio task or a thread running.

Such a leak goes unnoticed otherwise, because `asyncio.run` and the simulator cancel the remaining tasks, and nothing
waits for a daemon thread. A directory opts in by importing the fixture `no_leaks` in its conftest.py. Code that runs a
loop without `asyncio.run`, as in virtual time, wraps its main coroutine in `without_task_leaks`.
"""

import asyncio
import sys
import threading
import time
import traceback
from collections import Counter

import pytest

POLL_SECONDS = 0.01
TASK_POLLS = 100
THREAD_POLLS = 300
"""How long cleanup may take after a test. It is below the clients' timeouts, which would end a leaked request.

It is a number of polls and not a deadline, so that a stall of the machine does not use it up.
"""


@pytest.fixture(autouse=True)
def no_leaks():
    """Check the tasks at the end of each `asyncio.run`, and the threads after the test's other fixtures have ended."""
    threads = set(threading.enumerate())
    run = asyncio.run
    with pytest.MonkeyPatch.context() as patch:  # not `monkeypatch`, which a test may undo
        patch.setattr(asyncio, "run", lambda main, **options: run(without_task_leaks(main), **options))
        yield
    check_threads(threads)


async def without_task_leaks(main):
    """Await `main`, and then check that the other tasks of the loop end."""
    result = await main
    await check_tasks()
    return result


async def check_tasks():
    """Wait for all other tasks of the running loop to end, or fail with their locations."""
    for _ in range(TASK_POLLS):
        leaked = asyncio.all_tasks() - {asyncio.current_task()}
        if not leaked:
            return
        await asyncio.sleep(POLL_SECONDS)
    counts = Counter(map(_describe_task, leaked))
    lines = [f"{count} in {location}" for location, count in sorted(counts.items())]
    raise AssertionError("the test left tasks running:\n" + "\n".join(lines))


def check_threads(allowed):
    """Wait for all threads to end, except the `allowed` ones, or fail with their stacks."""
    for _ in range(THREAD_POLLS):
        leaked = set(threading.enumerate()) - allowed
        if not leaked:
            return
        time.sleep(POLL_SECONDS)
    raise AssertionError("the test left threads running:\n" + "\n".join(sorted(map(_describe_thread, leaked))))


def _describe_task(task):
    """Return the chain of coroutines in which a task waits. `Task.get_stack` has only the outermost one."""
    calls = []
    awaited = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        calls.append(f"{awaited.__qualname__}:{frame.f_lineno}")
        awaited = awaited.cr_await
    return " > ".join(calls) or repr(task)


def _describe_thread(thread):
    frame = sys._current_frames().get(thread.ident)
    return f"{thread.name}\n{''.join(traceback.format_stack(frame)) if frame else ''}"
