"""A replicated object in a simulated cluster. Safety rules: checkpoint-before-trim, replicas-follow-the-log."""

import time
from collections import Counter

import pytest

from zraft.sim.runner import SimPlan, SimResult, run

pytestmark = pytest.mark.slow


def run_or_fail(seed: int, profile: str = "") -> SimResult:
    result = run(SimPlan(seed, faults_ms=5_000, replicated=True, profile=profile), time.monotonic)
    assert not result.invariant, f"{result.what}\nreplay: {result.plan.command()}"
    return result


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(12), marks=pytest.mark.thorough),
        pytest.param(range(12, 500), marks=[pytest.mark.long, pytest.mark.timeout(3_000)]),
    ],
)
def test_no_invariant_is_violated(seeds: range) -> None:
    counts: Counter[str] = sum((run_or_fail(seed).counts for seed in seeds), Counter())
    for event in ("commands", "queries", "killed", "paused", "compacted", "upgraded", "outdated", "QuotaExceeded"):
        assert counts[f"replica-{event}"], event


@pytest.mark.parametrize("seed", range(2))
def test_no_invariant_is_violated_on_one_node(seed: int) -> None:
    """A single node leaves most of the time to the replicas."""
    assert run_or_fail(seed, "recipes").counts["replica-commands"]


@pytest.mark.thorough
def test_a_seed_determines_the_run() -> None:
    assert run_or_fail(1, "recipes").sha256 == run_or_fail(1, "recipes").sha256
