"""A replica's uploads finish on a link of 256 kbit/s with a round trip of 1.2 s, yet outages are noticed in time."""

import asyncio
from contextlib import suppress

import pytest

import zraft
from tests.unit.recipes.replicated.scene import about, loaded, opened, published, seconds_until
from tests.unit.recipes.virtual_node import in_virtual_time

pytestmark = pytest.mark.slow

BYTES_PER_SECOND = 32_000
STATE_BYTES = 200_000


def time_out_like_a_slow_link(node):
    """Fail each call whose timeout is below what its values need. Return a list that receives those timeouts."""
    failed = []

    def slow(name, method):
        async def call(*arguments, timeout=None, **options):
            result = await method(*arguments, timeout=timeout, **options) if name == "range" else None
            size = sum(len(entry.value) for entry in result) if name == "range" else size_of(arguments)
            if 1.2 + size / BYTES_PER_SECOND > (limit := timeout or node.client._timeout):
                failed.append(limit)
                await asyncio.sleep(1)
                raise zraft.Unavailable("timed out")
            return result if name == "range" else await method(*arguments, timeout=timeout, **options)

        return call

    for name in ("txn", "range"):
        setattr(node.client, name, slow(name, getattr(node.client, name)))
    return failed


def size_of(value):
    if isinstance(value, list | tuple):
        return sum(map(size_of, value))
    return len(value) if isinstance(value, bytes) else 0


def begin_outage_at(node, name, part):
    """Drop all frames from the first call of this method that names `part`. Return a list that receives its time."""
    method, times = getattr(node.client, name), []

    def call(*arguments, **options):
        if not times and part in repr(arguments):
            node.is_down = True
            times.append(node.now)
        return method(*arguments, **options)

    setattr(node.client, name, call)
    return times


@in_virtual_time
async def test_each_large_checkpoint_begins_with_the_timeout_of_the_client_and_doubles_it(node):
    async with opened(node) as journal:
        await journal.call.inflate(STATE_BYTES)
        failed = time_out_like_a_slow_link(node)
        for _ in range(2):
            await journal.call.ignore(b"")
            with suppress(zraft.OutcomeUnknown):  # the first failure is reported, but the replica goes on
                await journal.checkpoint()
            await asyncio.sleep(30)
            assert (await published(node)).position == journal.position
            assert failed == [2, 4, 8]
            failed.clear()


@in_virtual_time
async def test_an_outage_during_an_upload_delays_closing_by_one_timeout(node):
    async with opened(node, checkpoint_every=2) as journal:
        await journal.call.inflate(STATE_BYTES)
        began = begin_outage_at(node, "txn", r"\x00" * 30_000)
        await journal.call.ignore(b"")
        await seconds_until(node, lambda: began)
    assert node.now - began[0] == pytest.approx(2, abs=0.2)


@in_virtual_time
async def test_an_outage_during_a_download_fails_the_opening_after_one_timeout(node):
    async with opened(node) as journal:
        await journal.call.inflate(STATE_BYTES)
        await journal.checkpoint()
    slot = journal._running().reader._keys.slot((await published(node)).slot)
    began = begin_outage_at(node, "range", slot.decode())
    with pytest.raises(zraft.Unavailable):
        await loaded(node)
    assert node.now - began[0] == about(2)
