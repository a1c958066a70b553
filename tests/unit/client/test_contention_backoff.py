"""The pauses between the attempts of a transaction that has conflicts."""

from math import inf

import pytest

from zraft.client.contention import BURST_ATTEMPTS, MAX_BACKOFF_SECONDS, Backoff
from zraft.client.waiting import finish


class FakeWaiting:
    """A clock that stands still, so that every attempt takes the same time."""

    def __init__(self):
        self.pauses = []

    def now(self):
        return 0.125

    async def sleep(self, seconds):
        self.pauses.append(seconds)


@pytest.mark.parametrize(
    ("deadline", "pauses"), [(inf, [0.5, 2.0, MAX_BACKOFF_SECONDS]), (8.125, [0.5, 1.0, 1.0])], ids=["far", "near"]
)
def test_each_burst_is_followed_by_a_longer_pause_up_to_a_limit(monkeypatch, deadline, pauses):
    monkeypatch.setattr("zraft.client.contention.random.uniform", max)
    waiting = FakeWaiting()
    backoff = Backoff(waiting, deadline)
    for _ in range(3 * BURST_ATTEMPTS):
        finish(backoff.after_conflict(0.0))
    assert waiting.pauses == pauses
