"""The real values of the time limits that fixtures extend for the other tests of the gateway."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from tests.patience import takes
from zraft.etcd import feeds, subscriptions, terms

pytestmark = pytest.mark.slow


@pytest.fixture
def no_term_polls():
    """Overrides the fixture that disables them."""


async def test_the_term_is_polled(monkeypatch):
    known, polled = terms.Terms(), asyncio.Event()
    monkeypatch.setattr(known, "_start_poll", polled.set)
    with takes(0.25):
        known.join(Mock())
        await polled.wait()


async def test_a_compaction_waits_for_a_feed_that_is_behind():
    stuck = Mock(store=Mock(ask=AsyncMock(return_value=2)), _all=lambda: [Mock(revision=1)], _advanced=asyncio.Event())
    with takes(1):
        await feeds.Feeds.catch_up(stuck, 2)


@pytest.mark.parametrize(("seconds", "is_due"), [(4.9, False), (5, True)])
def test_a_feed_reports_its_progress(monkeypatch, seconds, is_due):
    monkeypatch.setattr(subscriptions, "monotonic", clock := Mock(return_value=0))
    feed = subscriptions.Feed(Mock(), 1, True)
    feed.wake, clock.return_value = Mock(), seconds
    feed.announce(2, is_empty=False)
    assert feed.wake.called == is_due
