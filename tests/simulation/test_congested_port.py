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


def plans_for(seeds):
    return [SimPlan(seed, faults_ms=5_000) for seed in seeds]


@pytest.mark.parametrize(
    "plans",
    [
        [SimPlan(0, faults_ms=2_000, profile="watches")],
        pytest.param(plans_for(range(12)), marks=pytest.mark.repetition),
        pytest.param(plans_for(range(12, 30)), marks=[pytest.mark.long, pytest.mark.timeout(900)]),
    ],
)
def test_reads_that_run_again_violate_no_invariant(monkeypatch, plans):
    rng, kinds, resume = Random(1), set(), Frontend.resume

    def record(frontend, token):
        kinds.add(frontend.pending.by_token[token].kind)
        resume(frontend, token)

    monkeypatch.setattr(Frontend, "resume", record)
    for module in (actor, deferred):
        monkeypatch.setattr(module, "limits", SimpleNamespace(**vars(limits) | {"SMALL_BYTES": 0}))
    monkeypatch.setattr(UnsentLimit, "has_room", lambda *_: rng.random() < 0.3)
    for plan in plans:
        result = run(plan, time.monotonic)
        assert not result.invariant, result.explanation
    assert kinds >= {RequestKind.READ, RequestKind.FEED}
