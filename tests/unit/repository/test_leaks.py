"""The check for leaked tasks and threads fails when it should, also in virtual time."""

import asyncio
import threading

import pytest

from tests import leaks
from tests.leaks import no_leaks  # noqa: F401
from tests.unit.client.fake_node import Store
from tests.unit.recipes.virtual_node import VirtualNode


@pytest.fixture(autouse=True)
def few_polls(monkeypatch):
    monkeypatch.setattr(leaks, "TASK_POLLS", 3)


def run_in_virtual_time(main):
    VirtualNode(Store()).run(main)


@pytest.mark.parametrize("run", [lambda main: asyncio.run(main()), run_in_virtual_time], ids=["real", "virtual"])
def test_a_task_is_a_leak_unless_it_was_canceled(run):
    async def forgotten():
        await asyncio.sleep(97)

    async def leak():
        return asyncio.create_task(forgotten())

    async def clean_up():
        (await leak()).cancel()

    run(clean_up)
    with pytest.raises(AssertionError, match="1 in .*forgotten"):
        run(leak)


def test_a_daemon_thread_is_a_leak(monkeypatch):
    before = set(threading.enumerate())
    released = threading.Event()
    threading.Thread(target=released.wait, name="forgotten", daemon=True).start()
    with monkeypatch.context() as patch, pytest.raises(AssertionError, match="forgotten"):
        patch.setattr(leaks, "THREAD_POLLS", 3)
        leaks.check_threads(before)
    released.set()
    leaks.check_threads(before)
