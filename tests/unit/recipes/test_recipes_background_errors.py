"""An unexpected exception in the background is logged, and is then survived or fails its owner."""

import asyncio
from dataclasses import dataclass

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncMirror, AsyncReplicated, ReplicaFailed, command, mirror, query
from zraft.recipes.replicated.runtime.engine import Appender

pytestmark = pytest.mark.slow


def raising(error):
    async def fail(*_):
        raise error

    return fail


@in_virtual_time
async def test_a_mirror_reports_the_error_and_reloads_what_it_has_missed(world, caplog):
    async with AsyncMirror(world.client, "c/") as config:
        watch, config._apply = config._watch, raising(ZeroDivisionError)
        revision = await world.client.set("c/a", "1")
        await asyncio.sleep(5)
        assert isinstance(config.error, zraft.Unavailable) and "ZeroDivisionError" in str(config.error)
        assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError]
        with pytest.raises(zraft.Closed):
            await watch.next_batch(0)
        del config._apply
        assert await config.wait_for(revision, 5)
        assert config.error is None and config["c/a"] == b"1"


@in_virtual_time
async def test_a_rejected_mirror_stays_unreadable(world, monkeypatch):
    async with AsyncMirror(world.client, "c/") as config:
        for error in (zraft.PermissionDenied("revoked"), ZeroDivisionError):
            config._apply_next = raising(error)
            monkeypatch.setattr(mirror, "_read_all", raising(error))
            await asyncio.sleep(20)
            with pytest.raises(zraft.PermissionDenied):
                config.get("c/a")


@dataclass
class Tally:
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

    @query
    def total(self) -> int:
        return self.count


async def test_a_replica_fails_with_its_worker(node, monkeypatch, caplog):
    monkeypatch.setattr(Appender, "step", raising(ZeroDivisionError))
    async with zraft.AsyncClient([node.endpoint]) as client, AsyncReplicated(client, "tally", Tally) as tally:
        for method in (Tally.add, Tally.total):
            with pytest.raises(ReplicaFailed):
                await asyncio.wait_for(tally.call(method), PATIENT_SECONDS)
    assert "ZeroDivisionError" in caplog.text
