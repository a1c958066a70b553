"""Runs mutants with their profiles from `mutants.yaml`. As a program, prints how many seeds detect each mutant:

.venv/bin/python -m tests.simulation.detection [MUTANT...]

A mutant's test tries up to 60 seeds until one detects it, so there is no recorded seed that a code change could
invalidate. It then runs that seed without the mutant, with faults up to the same time. At least a fifth of the seeds
should detect a mutant. If fewer do, adjust or add a profile.
"""

import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import yaml

import tests.simulation.mutants  # noqa: F401 (registers them)
from zraft.sim.runner import SimPlan, run

EXPECTED = yaml.safe_load((Path(__file__).parent / "mutants.yaml").read_text())
FAULTS_MS = 10_000
MEASURED_SEEDS = range(20)


def plan_for(name, seed):
    return SimPlan(seed, faults_ms=FAULTS_MS, mutant=name, profile=EXPECTED[name]["profile"])


def run_mutant(plan):
    result = run(plan, time.monotonic)
    # A mutant that no longer fits the code that it patches crashes its actor, which would pass for a detection.
    if any(error in result.explanation for error in ("AttributeError", "NameError", "TypeError")):
        raise RuntimeError(f"the mutant {plan.mutant} is out of date: {result.explanation}")
    return result


def measure(name):
    """Return a line with the mutant's detection rate, and any other invariants that it violates."""
    found = Counter(run_mutant(plan_for(name, seed)).invariant for seed in MEASURED_SEEDS)
    detected = found.pop(EXPECTED[name]["invariant"], 0)
    others = "".join(f"; {count} '{invariant}'" for invariant, count in found.items() if invariant)
    return f"{name}: {detected} of {len(MEASURED_SEEDS)} seeds{others}"


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        for line in pool.map(measure, sys.argv[1:] or EXPECTED):
            print(line, flush=True)
