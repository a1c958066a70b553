"""A replicated object in a simulated cluster. Safety rules: checkpoint-before-trim, replicas-follow-the-log."""

import time
from collections import Counter

import pytest

from tests.sampling import sampled
from zraft.sim.runner import SimPlan, SimResult, run

pytestmark = pytest.mark.slow


def run_or_fail(seed: int, profile: str = "", faults_ms: int = 5_000) -> SimResult:
    result = run(SimPlan(seed, faults_ms=faults_ms, replicated=True, profile=profile), time.monotonic)
    assert not result.invariant, f"{result.explanation}\nreplay: {result.plan.command()}"
    return result


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(6), marks=pytest.mark.thorough),
        pytest.param(range(6, 12), marks=pytest.mark.repetition),
        *(pytest.param(range(first, first + 25), marks=pytest.mark.long) for first in (12, 37)),
    ],
)
def test_no_invariant_is_violated(seeds: range) -> None:
    """Any change to the client changes which seeds have the rare events, so further seeds run until each occurs."""
    counts: Counter[str] = sum((run_or_fail(seed).counts for seed in seeds), Counter())
    further = list(range(seeds.stop, seeds.stop + 25))
    for event in ("commands", "queries", "killed", "paused", "compacted", "upgraded", "outdated", "QuotaExceeded"):
        while further and not counts[f"replica-{event}"]:
            counts += run_or_fail(further.pop(0)).counts
        assert counts[f"replica-{event}"], event


@pytest.mark.parametrize(("seed", "faults_ms"), sampled([(0, 2_000), (1, 5_000)], [(0, 2_000)]))
def test_no_invariant_is_violated_on_one_node(seed: int, faults_ms: int) -> None:
    """A single node leaves most of the time to the replicas."""
    assert run_or_fail(seed, "recipes", faults_ms).counts["replica-commands"]


@pytest.mark.thorough
def test_a_seed_determines_the_run() -> None:
    assert run_or_fail(1, "recipes").sha256 == run_or_fail(1, "recipes").sha256
