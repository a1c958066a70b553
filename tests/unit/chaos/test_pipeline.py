"""The check of the order of one client's writes can pass, fail, and say that it has checked nothing."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tests.wording import mentions
from zraft.chaos import pipeline
from zraft.chaos.pipeline import Pipeline
from zraft.chaos.verdict import Holds
from zraft.errors import OutcomeUnknown


def changes_of(*numbers):
    return [
        SimpleNamespace(key=b"run/pipeline/%d/" % (number - number % 2), value=None if number % 2 else b"")
        for number in numbers
    ]


@pytest.mark.parametrize(
    ("numbers", "futile_deletes", "violation"),
    [
        pytest.param([2, 3, 4, 10, 11], {7}, "", id="some are never applied"),
        pytest.param([2, 4, 3], set(), "write 3 was applied after write 4", id="a late delete"),
        pytest.param([10, 11, 8], set(), "write 8 was applied after write 11", id="a late put"),
        pytest.param([2, 4, 5], {3}, "write 2 was applied after write 3", id="a delete overtakes its put"),
    ],
)
def test_writes_must_be_applied_in_order_or_never(numbers, futile_deletes, violation):
    writes = Pipeline("run/")
    writes.futile_deletes = futile_deletes
    row = writes.check([SimpleNamespace(key=b"run/key1", value=b""), *changes_of(*numbers)])
    assert row.holds is (Holds.NO if violation else Holds.YES) and violation in row.detail


def test_the_order_is_not_checked_without_writes_or_below_level_6():
    assert Pipeline("run/").check([]).holds is Holds.NOT_CHECKED
    row = Pipeline("run/", level=5).check(changes_of(2, 3))
    assert row.holds is Holds.NOT_CHECKED and mentions(row.detail, "level 6 ... 5")


async def test_writes_of_every_kind_overlap_and_some_are_canceled_or_time_out(monkeypatch):
    writes, kinds, timed_out, canceled = Pipeline(), set(), [], asyncio.Event()

    def method(kind):
        async def write(*_, timeout, **__):
            kinds.add(kind)
            if writes.started >= 200:
                writes.stop()
            if timeout:
                timed_out.append(kind)
                raise OutcomeUnknown("timed out")
            try:
                await canceled.wait()
            finally:
                canceled.set()

        return write

    expected = {"set", "cas", "increment", "txn", "delete", "delete_prefix"}
    client = SimpleNamespace(**{kind: method(kind) for kind in expected})
    monkeypatch.setattr(pipeline, "AsyncClient", lambda *_: nullcontext(client))
    monkeypatch.setattr(pipeline, "PAUSE_SECONDS", 0)
    await asyncio.wait_for(writes.run([]), 30)
    assert kinds == expected and timed_out and canceled.is_set()
    assert 0 < writes.acknowledged < writes.started - len(timed_out)
