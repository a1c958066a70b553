"""Clusters in virtual time: a hundred short runs with different seeds; with `--long` also long runs."""

import time

import pytest

from tests.simulation.seeds import SHORT_MS, SHORT_SEEDS
from zraft.sim.options import FAULTS, draw_options, nodes_of
from zraft.sim.runner import SimPlan, SimResult, run

pytestmark = pytest.mark.slow

BATCH = 5


def run_or_fail(plan: SimPlan) -> SimResult:
    result = run(plan, time.monotonic)
    if result.invariant:
        pytest.fail(f"{result.line()}\n{result.what}\nreplay: {plan.command()}")
    return result


@pytest.mark.parametrize(
    "first",
    [
        *SHORT_SEEDS[: len(SHORT_SEEDS) // 2 : BATCH],
        *(pytest.param(first, marks=pytest.mark.thorough) for first in SHORT_SEEDS[len(SHORT_SEEDS) // 2 :: BATCH]),
    ],
)
def test_no_invariant_is_violated(first: int) -> None:
    results = [run_or_fail(SimPlan(seed, faults_ms=SHORT_MS)) for seed in range(first, first + BATCH)]
    assert sum(result.acknowledged for result in results) > 0


@pytest.mark.long
@pytest.mark.timeout(3_000)
@pytest.mark.parametrize("first", range(1_000, 1_100, BATCH))
def test_no_invariant_is_violated_in_a_minute(first: int) -> None:
    for seed in range(first, first + BATCH):
        run_or_fail(SimPlan(seed))


def test_short_seeds_cover_every_kind_of_fault() -> None:
    """A kind of fault that is never drawn would test nothing. The summary of --seeds shows which faults took effect."""
    drawn = {kind for seed in SHORT_SEEDS for kind in draw_options(seed, nodes_of(seed), SHORT_MS).faults}
    assert drawn == set(FAULTS)
