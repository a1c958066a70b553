"""Each seed in `mutants.yaml` detects its mutant, and passes without it."""

import time
import warnings

import pytest

from tests.simulation.find_mutants import recorded_seeds, search, try_seed
from tests.simulation.seeds import SHORT_MS, SHORT_SEEDS
from zraft.sim.mutants import MUTANTS, mutated
from zraft.sim.runner import SimPlan, run

pytestmark = pytest.mark.slow
RECORDED = recorded_seeds()
SEEDS = {(one.seed, one.seconds) for one in RECORDED.values()}
SEARCHED = 60
"""How many other seeds to try before failing, since any change in timing can invalidate a recorded seed."""


def test_each_mutant_has_a_seed() -> None:
    assert set(RECORDED) == set(MUTANTS), "run python -m tests.simulation.find_mutants"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", sorted(RECORDED))
def test_mutant_is_found(name: str) -> None:
    one = RECORDED[name]
    violated = try_seed(name, one)
    if violated != one.invariant:
        found = search(name, one, SEARCHED)
        assert found, (
            f"seed {one.seed} violates '{violated}', not '{one.invariant}', and {SEARCHED} other seeds miss it"
        )
        warnings.warn(
            f"{name}: seed {one.seed} is stale, but {found.seed} works; run python -m tests.simulation.find_mutants",
            stacklevel=1,
        )


@pytest.mark.thorough
@pytest.mark.parametrize(("seed", "seconds"), sorted(SEEDS - {(seed, SHORT_MS // 1000) for seed in SHORT_SEEDS}))
def test_without_the_mutant_the_seed_is_clean(seed: int, seconds: int) -> None:
    """The seeds that are excluded here run in `test_simulated_seeds`."""
    result = run(SimPlan(seed, faults_ms=seconds * 1000), time.monotonic)
    assert not result.invariant, result.what


def test_mutants_leave_nothing_behind() -> None:
    plan = SimPlan(3, faults_ms=300)
    before = run(plan, time.monotonic).sha256
    for name in MUTANTS:
        with mutated(name):
            pass
    assert run(plan, time.monotonic).sha256 == before
