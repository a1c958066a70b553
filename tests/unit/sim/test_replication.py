"""A replicated object in a simulated cluster. Safety rules: checkpoint-before-trim, replicas-follow-the-log."""

from collections import Counter

import pytest

from tests.simulation.test_simulated_seeds import run_or_fail
from zraft.sim.runner import SimPlan

pytestmark = pytest.mark.slow


def plan(seed: int) -> SimPlan:
    return SimPlan(seed, faults_ms=5_000, replicated=True)


@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 500), marks=[pytest.mark.long, pytest.mark.timeout(3_000)])]
)
def test_no_invariant_is_violated(seeds: range) -> None:
    counts: Counter[str] = sum((run_or_fail(plan(seed)).counts for seed in seeds), Counter())
    for event in ("commands", "queries", "killed", "paused", "compacted", "upgraded", "outdated", "QuotaExceeded"):
        assert counts[f"replica-{event}"], event


def test_a_seed_determines_the_run() -> None:
    assert run_or_fail(plan(1)).sha256 == run_or_fail(plan(1)).sha256
