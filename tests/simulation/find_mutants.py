"""Finds a seed for each mutant, and writes it to `mutants.yaml`.

.venv/bin/python -m tests.simulation.find_mutants [MUTANT...]
"""

import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Iterator
from functools import cache
from itertools import islice, zip_longest
from pathlib import Path
from typing import NamedTuple

import yaml

from zraft.sim.mutants import MUTANTS, OPTIONAL
from zraft.sim.options import Options, draw_options, nodes_of
from zraft.sim.runner import SimPlan, run

FILE = Path(__file__).parent / "mutants.yaml"
HEADING = """\
# For each mutant: a seed that detects it, the duration of the faults in virtual seconds, and the violated invariant.
# Regenerate this file with `.venv/bin/python -m tests.simulation.find_mutants`.
"""
SEEDS = 3_000
SECONDS = 10
RUNS = 100
EXTRA_RUNS = 10
MAX_COST = 300  # cost limit for runs whose faults differ from those of the recorded seed


class Found(NamedTuple):
    """A seed that detects a mutant, and the invariant that it violates. An empty `invariant` matches any."""

    seed: int = 0
    seconds: int = SECONDS
    invariant: str = ""


def recorded_seeds() -> dict[str, Found]:
    """Return the entries of `mutants.yaml` by mutant name."""
    return {name: Found(**fields) for name, fields in yaml.safe_load(FILE.read_text()).items()}


def try_seed(name: str, recorded: Found) -> str:
    """Run a mutant with this seed, and return the violated invariant or ""."""
    result = run(SimPlan(recorded.seed, faults_ms=recorded.seconds * 1000, mutant=name), time.monotonic)
    # A mutant that no longer fits the code that it patches crashes its actor, which would pass for a detection.
    if any(error in result.what for error in ("AttributeError", "NameError", "TypeError")):
        raise RuntimeError(f"the mutant {name} is out of date: {result.what}")
    return result.invariant


@cache
def options_of(seed: int, seconds: int) -> Options:
    """Return the options of a run with this seed."""
    return draw_options(seed, nodes_of(seed), seconds * 1000)


def cost(options: Options) -> float:
    """Estimate the relative duration of a run from its message rate."""
    calls_per_second = 1000 * options.clients * options.client_window * options.burst / (options.think_ms + 15)
    return options.nodes * (20 + calls_per_second)


def likely_seeds(name: str, recorded: Found) -> Iterator[int]:
    """Yield candidate seeds whose runs have the features that the mutant needs.

    Two lists alternate: seeds with the same faults as the recorded one, cheapest first, because many mutants need
    specific faults; and other seeds, starting with those that detect other mutants.
    """

    def kind(seed: int) -> tuple[tuple[str, ...], bool]:
        options = options_of(seed, recorded.seconds)
        return options.faults, options.former_ms > 0

    wanted, useful = kind(recorded.seed), Counter(other.seed for other in recorded_seeds().values())
    costs = {seed: cost(options_of(seed, recorded.seconds)) for seed in range(SEEDS)}
    needs = [need for need in MUTANTS[name].needs if need in OPTIONAL]
    seeds = [seed for seed in costs if all(getattr(options_of(seed, recorded.seconds), n) for n in needs)]
    alike = sorted((seed for seed in seeds if kind(seed) == wanted), key=lambda seed: costs[seed])
    others = [seed for seed in seeds if kind(seed) != wanted and (costs[seed] < MAX_COST or useful[seed])]
    others.sort(key=lambda seed: (-useful[seed], seed))
    for pair in zip_longest(alike, others):
        yield from (seed for seed in pair if seed is not None)


def search(name: str, recorded: Found, runs: int, extra_runs: int | None = None) -> Found | None:
    """Try up to `runs` seeds, and return the first that violates the recorded invariant.

    If `extra_runs` is given, a seed that violates a different invariant is accepted after that many more attempts.
    """
    fallback = None
    for seed in islice(likely_seeds(name, recorded), runs):
        if extra_runs is not None and fallback is not None:
            if not extra_runs:
                break
            extra_runs -= 1
        invariant = try_seed(name, recorded._replace(seed=seed))
        if invariant and invariant == (recorded.invariant or invariant):
            return recorded._replace(seed=seed, invariant=invariant)
        if invariant and fallback is None and extra_runs is not None:
            fallback = recorded._replace(seed=seed, invariant=invariant)
    return fallback


def renew(task: tuple[str, Found]) -> tuple[str, Found, bool]:
    """Return (name, seed, whether it detects the mutant), keeping the recorded seed if it still works."""
    name, recorded = task
    if recorded.invariant and try_seed(name, recorded) == recorded.invariant:
        return name, recorded, True
    found = search(name, recorded, RUNS, EXTRA_RUNS)
    return name, found or recorded, found is not None


def main(names: list[str]) -> int:
    """Update the seeds of the named mutants, or of all. Return 1 if a mutant goes undetected."""
    known, status = recorded_seeds(), 0
    lines = {name: known.get(name, Found()) for name in MUTANTS}
    tasks = [(name, lines[name]) for name in names or sorted(MUTANTS)]
    with multiprocessing.get_context("spawn").Pool() as pool:
        for name, found, is_found in pool.imap_unordered(renew, tasks):
            print(f"{name}: seed {found.seed}" if is_found else f"{name}: no seed finds it", flush=True)
            status = status if is_found else 1
            lines[name] = found
    fields = {name: recorded._asdict() for name, recorded in sorted(lines.items())}
    FILE.write_text(HEADING + yaml.safe_dump(fields, default_flow_style=None, sort_keys=False, width=200))
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
