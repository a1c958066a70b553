"""A replica's own requests outwait their transfer on a link of 256 kbit/s with a round trip of 1.2 s."""

import asyncio

import pytest

import zraft
from tests.unit.recipes.replicated.scene import opened, published
from tests.unit.recipes.virtual_node import in_virtual_time

pytestmark = pytest.mark.slow

BYTES_PER_SECOND = 32_000
STATE_BYTES = 200_000


def time_out_like_a_slow_link(node):
    """Fail each call whose timeout is below what its values need. Return a list that receives their names."""
    failed = []

    def slow(name, method):
        async def call(*arguments, timeout=None, **options):
            result = await method(*arguments, timeout=timeout, **options) if name == "range" else None
            size = sum(len(entry.value) for entry in result) if name == "range" else size_of(arguments)
            if 1.2 + size / BYTES_PER_SECOND > (node.client._timeout if timeout is None else timeout):
                failed.append(name)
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


@in_virtual_time
async def test_a_large_checkpoint_is_written_and_loaded_without_a_retry(node):
    async with opened(node) as journal:
        await journal.call.inflate(STATE_BYTES)
        failed = time_out_like_a_slow_link(node)
        await journal.checkpoint()
        assert (await published(node)).size > STATE_BYTES
        async with opened(node) as other:
            assert other.position == journal.position
    assert failed == []
