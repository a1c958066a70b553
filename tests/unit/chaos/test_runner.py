"""What a run concludes from the statuses of an existing cluster's nodes."""

import errno
import io
from unittest.mock import AsyncMock, Mock

import pytest

from tests.unit.cli.fake_client import report
from zraft.chaos import runner
from zraft.chaos.target import RunningNodes


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr("zraft.chaos.watch.AsyncClient", lambda *_: AsyncMock())
    monkeypatch.setattr(runner.ChaosRun, "_clock", lambda _: 0.0)
    for name in ("FRESH_SECONDS", "CONVERGE_SECONDS", "COMPARE_SECONDS", "TICK_SECONDS"):
        monkeypatch.setattr(runner, name, 0)
    target = RunningNodes([report("n1", 1), report("n2", 2)], {})
    return runner.ChaosRun(runner.ChaosPlan(1.0, 1, (), 1, 1), target, (), io.StringIO(), Mock())


async def poll(run, number, **status):
    monitor = run._watches[f"n{number}"]
    monitor._client.status.return_value = [report(monitor.name, number, **status)]
    await monitor._poll_status()
    await monitor._enforce()
    return monitor


async def converge(run):
    seen = runner.Observations(run._recorder, [])
    await run._converge(seen, ())
    return seen.late, seen.common_index


async def test_a_node_must_apply_the_writes_after_the_last_poll_too(run, monkeypatch):
    await poll(run, 1)
    await poll(run, 2)
    monkeypatch.setattr(runner, "asyncio", Mock(sleep=lambda _: poll(run, 1, commit_index=20, last_applied=20)))
    assert await converge(run) == (["n2"], None)


async def test_nodes_are_compared_although_another_writer_keeps_them_apart(run, monkeypatch):
    index = 100

    async def write(_seconds):
        nonlocal index
        index += 10
        for number in (1, 2):
            status = {"last_index": index + 5, "commit_index": index, "last_applied": index - number}
            await poll(run, number, recent_hashes=[[index // 50 * 50, "ab"]], **status)

    monkeypatch.setattr(runner, "asyncio", Mock(sleep=write))
    monkeypatch.setattr(runner, "CONVERGE_SECONDS", 30)
    monkeypatch.setattr(runner, "COMPARE_SECONDS", 30)
    assert await converge(run) == ([], 150)


@pytest.mark.parametrize(
    ("statuses", "deaths"),
    [
        pytest.param([(7, 5), (7, 5)], 0, id="before the run"),
        pytest.param([(7, 5), (7, 6), (8, 2)], 2, id="restarted node"),
        pytest.param([(1, 5), (1, 0), (1, 1), (1, 2)], 1, id="restarted container"),
    ],
)
async def test_only_deaths_during_the_run_count(run, statuses, deaths):
    for pid, incarnation in statuses:
        monitor = await poll(run, 1, pid=pid, actors={"applier": {"incarnation": incarnation}})
    assert monitor.deaths == {"applier": deaths}


async def test_a_closed_terminal_is_not_an_error(run):
    run._show.side_effect = OSError(errno.EIO, "Input/output error")
    await run._until(lambda: run._show.call_count == 2, 30, ())
    assert run._show.call_count == 2
