"""Only different states stop replicas. Results may differ, as they do between versions of Python."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from types import NoneType

import pytest

from tests.unit.recipes.replicated.priced_shop import load, saved, shop, total
from tests.unit.recipes.replicated.scene import busy, crash, opened, published
from tests.unit.recipes.virtual_node import in_virtual_time
from tests.wording import facts
from zraft.recipes import Diverged, VersionMismatch, command, query
from zraft.recipes.replicated.machine import code
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.runtime import checksums
from zraft.testing import check

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]

TICKS = count()


@dataclass
class Receipts:
    sold: int = 0

    @command
    def sell(self):
        self.sold += 1
        return next(TICKS)

    @query
    def total(self):
        return self.sold


class Refactored(Receipts):
    @command
    def sell(self):
        self.sold = 1 + self.sold
        return next(TICKS)


async def keep_only_released_checksums(node):
    for key, size in (("j/live/checksum", 24), ("j/live/mark", 32)):
        await node.client.set(key, (await node.client.get(key))[:size])


@in_virtual_time
async def test_busy_replicas_with_different_results_pass_checksums_checkpoints_and_starts(node):
    replicas = [await opened(node, Receipts, checkpoint_every=70).start() for _ in range(2)]
    async with busy(replicas[0].call.sell), busy(replicas[1].call.sell):
        for _ in range(3):
            await asyncio.sleep(1)
            replicas.append(await opened(node, Refactored).start())
    await asyncio.sleep(1)
    assert [each.error for each in replicas] == [None] * 5
    assert len({await each.call.total() for each in replicas}) == 1
    assert (await published(node)).position > 200


@in_virtual_time
async def test_a_log_with_different_results_is_replayed_also_from_a_dump(node):
    async with opened(node, Receipts) as receipts:
        for _ in range(3):
            await receipts.call.sell()
    dump = await saved(node)
    assert await total(node, Refactored) == 3
    await load(node, dump)
    assert await total(node, Refactored) == 3


@in_virtual_time
async def test_releases_with_different_results_restart_after_they_crashed_together(node):
    replicas = [await opened(node, cls).start() for cls in (Receipts, Refactored)]
    for each in replicas:
        await each.call.sell()
    for each in replicas:
        await crash(each)
    with pytest.raises(VersionMismatch):
        await total(node, Receipts)
    assert await total(node, Refactored) == 2


@in_virtual_time
async def test_the_checksum_of_an_earlier_release_is_verified_after_a_renamed_exception(node):
    def rejecting(name, price=10):
        class Rejecting(shop(price)):
            @command
            def reject(self):
                raise type(name, (ValueError,), {})

        return Rejecting

    async with opened(node, rejecting("error")) as old:
        with suppress(ValueError):
            await old.call.reject()
        await old.call.buy()
    await keep_only_released_checksums(node)
    assert await total(node, rejecting("PatternError")) == 10
    with pytest.raises(Diverged):
        await total(node, rejecting("PatternError", price=20))


@in_virtual_time
async def test_a_different_state_names_a_change_of_python_only_if_there_was_one(node, monkeypatch, tmp_path):
    async with opened(node, shop(10)) as old:
        await old.call.buy()
    (dump := tmp_path / "dump").write_bytes((await saved(node)).encode())
    with pytest.raises(Diverged) as raised:
        await total(node, shop(20))
    assert "Python" not in str(raised.value)
    written_by = Model(shop()).code.partition(b":")[0].decode()
    monkeypatch.setattr(code, "_PYTHON", b"4.0:")
    with pytest.raises(Diverged, match=facts(f"Python {written_by} ... likely cause ... checkpoint")):
        await total(node, shop(20))
    with pytest.raises(AssertionError, match=facts(f"Python {written_by} ... likely cause")):
        check(shop(20), [], dump=dump)


@in_virtual_time
async def test_callers_on_two_versions_of_python_are_told_the_likely_cause(node, monkeypatch):
    old = await opened(node, shop(10)).start()
    await old.call.visit()
    monkeypatch.setattr(code, "_PYTHON", b"4.0:")
    new = await opened(node, shop(20)).start()
    await new.call.buy(), await old.call.buy()
    await asyncio.sleep(1)
    with pytest.raises(Diverged, match=facts("Python ... likely cause ... recover=True")):
        await new.call.total()


@pytest.mark.parametrize("price", [10, 20])
@in_virtual_time
async def test_different_results_bring_one_checksum_of_a_large_state_forward(node, monkeypatch, price):
    def telling(price):
        class Telling(shop(price)):
            @command
            def buy(self):
                return super().buy(), next(TICKS)

        return Telling

    monkeypatch.setattr(checksums, "PROBE_SECONDS", 100)
    replicas = [await opened(node, telling(each)).start() for each in (10, price)]
    async with busy(replicas[0].call.buy), busy(replicas[1].call.buy):
        await asyncio.sleep(0.09)  # before the log could count as quiet
        errors = {type(each.error) for each in replicas}
        await asyncio.sleep(1)
    assert errors == {NoneType if price == 10 else Diverged}
    assert (await node.client.get_entry("j/live/probe")).version in (2, 3)
