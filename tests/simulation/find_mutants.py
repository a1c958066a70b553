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

from zraft.sim.mutants import MUTANTS
from zraft.sim.options import Options, draw_options, nodes_of
from zraft.sim.runner import Plan, run

FILE = Path(__file__).parent / "mutants.yaml"
HEADING = """\
# For each mutant of zraft/sim/: a seed that finds it, with so many virtual seconds of faults, and the invariant that is
# violated. `.venv/bin/python -m tests.simulation.find_mutants` writes this file anew.
"""
SEEDS = 3_000
SECONDS = 10
RUNS = 100
RUNS_FOR_THE_SAME = 10
QUICK = 300  # the highest `cost` of a run with other faults than the noted one


class Found(NamedTuple):
    """A seed that finds a mutant. `invariant`: the one that is violated; "": any, as for a new mutant."""

    seed: int = 0
    seconds: int = SECONDS
    invariant: str = ""


def noted() -> dict[str, Found]:
    """Return the entries of `mutants.yaml`, by the mutants' names."""
    return {name: Found(**fields) for name, fields in yaml.safe_load(FILE.read_text()).items()}


def try_seed(name: str, one: Found) -> str:
    """Return the invariant that is violated with this seed; "": none."""
    return run(Plan(one.seed, faults_ms=one.seconds * 1000, mutant=name), time.monotonic).invariant


@cache
def options_of(seed: int, seconds: int) -> Options:
    """Return the options of a run with this seed."""
    return draw_options(seed, nodes_of(seed), seconds * 1000)


def cost(options: Options) -> float:
    """Return about how long a run takes, in no unit: it depends on the messages that nodes exchange."""
    calls_a_second = 1000 * options.clients * options.client_window * options.burst / (options.think_ms + 15)
    return options.nodes * (20 + calls_a_second)


def likely_seeds(name: str, one: Found) -> Iterator[int]:
    """Yield the seeds whose runs have what the mutant needs: in turn one with the same kinds of faults and clients as
    the noted one, as many mutants need a certain few, and another one, first of all those that find other mutants.
    Quick runs come first."""

    def kind(seed: int) -> tuple[tuple[str, ...], bool]:
        options = options_of(seed, one.seconds)
        return options.faults, options.former_ms > 0

    wanted, useful = kind(one.seed), Counter(other.seed for other in noted().values())
    costs = {seed: cost(options_of(seed, one.seconds)) for seed in range(SEEDS)}
    seeds = [seed for seed in costs if all(getattr(options_of(seed, one.seconds), n) for n in MUTANTS[name].needs)]
    alike = sorted((seed for seed in seeds if kind(seed) == wanted), key=lambda seed: costs[seed])
    others = [seed for seed in seeds if kind(seed) != wanted and (costs[seed] < QUICK or useful[seed])]
    others.sort(key=lambda seed: (-useful[seed], seed))
    for pair in zip_longest(alike, others):
        yield from (seed for seed in pair if seed is not None)


def search(name: str, one: Found, runs: int, runs_for_the_same: int | None = None) -> Found | None:
    """Return the first seed that finds the mutant by the noted invariant. `runs`: how many to try. `runs_for_the_same`:
    once a seed finds it by another invariant, try only so many more, and then return that one."""
    by_another = None
    for seed in islice(likely_seeds(name, one), runs):
        if runs_for_the_same is not None and by_another is not None:
            if not runs_for_the_same:
                break
            runs_for_the_same -= 1
        invariant = try_seed(name, one._replace(seed=seed))
        if invariant and invariant == (one.invariant or invariant):
            return one._replace(seed=seed, invariant=invariant)
        if invariant and by_another is None and runs_for_the_same is not None:
            by_another = one._replace(seed=seed, invariant=invariant)
    return by_another


def renew(task: tuple[str, Found]) -> tuple[str, Found, bool]:
    """Return the name, a seed that finds the mutant, preferably the noted one, and whether there is any."""
    name, one = task
    if one.invariant and try_seed(name, one) == one.invariant:
        return name, one, True
    found = search(name, one, RUNS, RUNS_FOR_THE_SAME)
    return name, found or one, found is not None


def main(names: list[str]) -> int:
    """Write the file anew, for these mutants or for all; the status is 1 if one is not found."""
    known, status = noted(), 0
    lines = {name: known.get(name, Found()) for name in MUTANTS}
    tasks = [(name, lines[name]) for name in names or sorted(MUTANTS)]
    with multiprocessing.get_context("spawn").Pool() as pool:
        for name, found, is_found in pool.imap_unordered(renew, tasks):
            print(f"{name}: seed {found.seed}" if is_found else f"{name}: no seed finds it", flush=True)
            status = status if is_found else 1
            lines[name] = found
    fields = {name: one._asdict() for name, one in sorted(lines.items())}
    FILE.write_text(HEADING + yaml.safe_dump(fields, default_flow_style=None, sort_keys=False, width=200))
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
