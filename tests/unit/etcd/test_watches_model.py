"""Overlapping watches of an in-process store agree with a model that keeps all history."""

import asyncio

import pytest

from tests.sampling import sampled
from tests.unit.etcd.memory_client import MemoryClient
from tests.unit.etcd.watch_model import Model, small_limits  # noqa: F401
from zraft.etcd import shared_feed
from zraft.statemachine import history

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def small_responses(monkeypatch):
    for name in ("MAX_CHANGED_KEYS", "MAX_SCANNED_CHANGES"):
        monkeypatch.setattr(history, name, 50)


async def scenario(seed):
    model = Model(MemoryClient(), seed, large_bytes=2000, huge_keys=60)
    await model.start()
    for _ in range(3):
        await model.steps(20)
        await model.make_huge_revision()
    await model.settle()
    await model.close()
    return model


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", sampled(range(8), range(1)))
def test_watches_match_the_model(seed):
    asyncio.run(asyncio.wait_for(scenario(seed), 100)).check()


@pytest.mark.thorough
def test_the_model_finds_an_event_that_is_dropped_when_a_feed_leaves(monkeypatch):
    def late_release(self, feed):
        release(self, feed)
        feed.received += 1

    release = shared_feed.SharedFeed._release
    monkeypatch.setattr(shared_feed.SharedFeed, "_release", late_release)
    with pytest.raises(AssertionError, match="watch_id"):
        asyncio.run(asyncio.wait_for(scenario(0), 100)).check()
