"""Simulated clusters whose client ports often have no room, so that reads and watches wait and run again."""

import time
from random import Random
from types import SimpleNamespace

import pytest

from zraft.actors.frontend import actor, deferred
from zraft.actors.frontend.actor import Frontend
from zraft.flow import limits
from zraft.flow.admission import UnsentLimit
from zraft.protocol.kinds import RequestKind
from zraft.sim.runner import SimPlan, run

pytestmark = pytest.mark.slow

MORE_SEEDS = [pytest.param(range(first, first + 9), marks=pytest.mark.thorough) for first in (3, 12, 21)]


@pytest.mark.parametrize("seeds", [range(3), *MORE_SEEDS])
def test_reads_that_run_again_violate_no_invariant(monkeypatch, seeds):
    rng, kinds, resume = Random(1), set(), Frontend.resume

    def record(frontend, token):
        kinds.add(frontend.pending.by_token[token].kind)
        resume(frontend, token)

    monkeypatch.setattr(Frontend, "resume", record)
    for module in (actor, deferred):
        monkeypatch.setattr(module, "limits", SimpleNamespace(**vars(limits) | {"SMALL_BYTES": 0}))
    monkeypatch.setattr(UnsentLimit, "has_room", lambda *_: rng.random() < 0.3)
    for seed in seeds:
        result = run(SimPlan(seed, faults_ms=5_000), time.monotonic)
        assert not result.invariant, result.what
    assert kinds >= {RequestKind.READ, RequestKind.WATCH}
