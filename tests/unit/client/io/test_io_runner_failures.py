"""An unexpected exception in the callback of a finished call must not leave its caller waiting."""

import asyncio

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode
from zraft.client import requests
from zraft.client.core.watches.streams import Streams

pytestmark = pytest.mark.slow


@pytest.fixture
def node(patient_clients):
    with FakeNode() as node:
        yield node


async def test_a_watch_fails_with_its_runner_and_then_resumes(node, monkeypatch, caplog):
    async with zraft.AsyncClient([node.endpoint]) as client:
        since = await client.set("k", "old")
        await client.set("k", "new")
        with monkeypatch.context() as patch:
            patch.setattr(Streams, "_take", lambda *_: 1 / 0)
            watch = await client.watch("k", since=since)
            with pytest.raises(zraft.Unavailable, match="ZeroDivisionError"):
                await watch.next(PATIENT_SECONDS)
        assert (await watch.next(PATIENT_SECONDS)).value == b"new"
    assert "ZeroDivisionError" in caplog.text


async def test_an_operation_that_is_driven_by_callbacks_fails_alone(node, caplog):
    def steps():
        yield requests.status()
        raise ZeroDivisionError

    async with zraft.AsyncClient([node.endpoint]) as client:
        runner, outcome = client._running(asyncio.get_running_loop()), asyncio.Future()
        runner.start(steps(), PATIENT_SECONDS, lambda value, error: outcome.set_result(error))
        assert isinstance(await asyncio.wait_for(outcome, PATIENT_SECONDS), zraft.OutcomeUnknown)
        assert runner.works() and "ZeroDivisionError" in caplog.text
