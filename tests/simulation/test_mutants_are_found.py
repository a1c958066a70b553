"""The simulator finds each mutant by the seed in `mutants.yaml`. Without the mutant, the same seed finds nothing."""

import time
import warnings

import pytest

from tests.simulation.find_mutants import noted, search, try_seed
from tests.simulation.test_simulated_seeds import SHORT_MS, SHORT_SEEDS
from zraft.sim.mutants import MUTANTS, planted
from zraft.sim.runner import Plan, run

pytestmark = pytest.mark.slow
NOTED = noted()
SEEDS = {(one.seed, one.seconds) for one in NOTED.values()}
SEARCHED = 60
"""How many other seeds are tried before a mutant counts as not found, because changes of timing move the seeds."""


def test_each_mutant_has_a_seed() -> None:
    assert set(NOTED) == set(MUTANTS), "run tests/simulation/find_mutants.py"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", sorted(NOTED))
def test_mutant_is_found(name: str) -> None:
    one = NOTED[name]
    violated = try_seed(name, one)
    if violated != one.invariant:
        found = search(name, one, SEARCHED)
        assert found, f"seed {one.seed} violates '{violated}', not '{one.invariant}', and {SEARCHED} others neither"
        warnings.warn(
            f"{name}: seed {one.seed} finds it no more, but {found.seed} does; run tests/simulation/find_mutants.py",
            stacklevel=1,
        )


@pytest.mark.thorough
@pytest.mark.parametrize(("seed", "seconds"), sorted(SEEDS - {(seed, SHORT_MS // 1000) for seed in SHORT_SEEDS}))
def test_without_the_mutant_the_seed_is_clean(seed: int, seconds: int) -> None:
    """The seeds that are missing here run in `test_simulated_seeds`."""
    result = run(Plan(seed, faults_ms=seconds * 1000), time.monotonic)
    assert not result.invariant, result.what


def test_mutants_leave_nothing_behind() -> None:
    plan = Plan(3, faults_ms=300)
    before = run(plan, time.monotonic).sha256
    for name in MUTANTS:
        with planted(name):
            pass
    assert run(plan, time.monotonic).sha256 == before
