"""Callbacks that share one timer."""

import asyncio

import pytest

from zraft.etcd.transport.deferred import Deferred


@pytest.mark.parametrize("delay_seconds", [0, 0.001])
async def test_a_callback_that_fails_or_adds_another_does_not_affect_the_rest(delay_seconds, caplog):
    deferred, calls, done = Deferred(delay_seconds), [], asyncio.Event()
    deferred.add(lambda: deferred.add(done.set))
    deferred.add(lambda: 1 / 0)
    deferred.add(lambda: calls.append(done.is_set()))
    assert not calls
    await asyncio.wait_for(done.wait(), 10)
    assert calls == [False]
    assert "ZeroDivisionError" in caplog.text
