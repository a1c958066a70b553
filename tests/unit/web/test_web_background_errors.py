"""An unexpected exception in a task of the console is logged at once, and the console goes on."""

import asyncio
from contextlib import aclosing
from unittest.mock import AsyncMock, MagicMock, Mock

from zraft.web import sampler, tour


async def test_the_next_page_request_restarts_a_failed_sampler(monkeypatch, caplog):
    monkeypatch.setattr(sampler, "INTERVAL_SECONDS", 0)
    async with aclosing(sampler.Sampler(Mock(), ["n1"])) as console:
        console.refresh = AsyncMock(side_effect=[None, ZeroDivisionError, None])
        await console.view()
        await asyncio.wait([console._task])
        await console.view()
        assert console.refresh.await_count == 3
    assert [(record.name, record.exc_info[0]) for record in caplog.records] == [(sampler.__name__, ZeroDivisionError)]


async def test_a_failed_poll_leaves_its_node_stale(caplog):
    async with aclosing(sampler.Sampler(Mock(node_status=lambda _: 1 / 0), ["n1"])) as console:
        assert (await console.view())["nodes"][0]["stale"]
        assert "ZeroDivisionError" in caplog.text


async def test_a_step_of_the_tour_fails_with_the_reason(caplog):
    run = tour.StepRun("running")
    await tour.Tour(MagicMock())._execute(Mock(run=lambda _: 1 / 0), run)
    assert run.state == "failed" and "ZeroDivisionError" in run.error and "ZeroDivisionError" in caplog.text
