"""The schedule of faults, made from a seed before a run.

Two sequences of faults run at the same time, each with calm between its faults: one for processes and disks, one for
links. Their kinds take turns in random order, and so do the variants of a kind. A third sequence kills every actor of
every node in turn. A fault is for the leader, any node, a majority, or all; the nodes are chosen when it begins.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import cycle
from random import Random
from typing import Any

KINDS = ("actors", "nodes", "pauses", "partitions", "delay", "drop", "disk", "stalls")
PROCESS_KINDS = ("nodes", "pauses", "disk", "stalls")
LINK_KINDS = ("partitions", "delay", "drop")

VARIANTS: dict[str, tuple[tuple[str, str, float, float], ...]] = {
    "nodes": (
        ("kill", "leader", 0.3, 2.0),
        ("kill", "any", 0.3, 3.0),
        ("kill", "majority", 0.5, 1.5),
        ("kill", "all", 0.3, 1.0),
    ),
    "pauses": (
        ("pause", "leader", 0.5, 3.0),
        ("pause", "any", 0.5, 4.0),
        ("pause", "majority", 0.5, 1.5),
    ),
    "stalls": (
        ("stall", "leader", 5.0, 6.0),  # long enough for the watchdog
        ("stall", "leader", 0.2, 2.0),
        ("stall", "any", 0.5, 6.0),
    ),
    "disk": (
        ("slow", "leader", 1.0, 3.0),
        ("slow", "majority", 1.0, 3.0),
        ("full", "leader", 1.0, 2.5),
        ("full", "any", 1.0, 3.0),
        ("fail-fsync", "leader", 1.0, 2.0),
        ("fail-fsync", "any", 1.0, 2.0),
    ),
    "partitions": (
        ("isolate", "leader", 3.0, 5.0),
        ("isolate", "any", 2.0, 4.0),
        ("halves", "all", 2.0, 4.0),
        ("one-way", "leader", 2.0, 4.0),
        ("cut-pair", "leader", 2.0, 4.0),
    ),
    "delay": (
        ("delay", "all", 2.0, 4.0),
        ("delay", "leader", 2.0, 4.0),
    ),
    "drop": (
        ("drop", "all", 2.0, 4.0),
        ("drop", "leader", 2.0, 4.0),
    ),
}
"""Kind -> variants: (what, to whom, least and most seconds that it lasts)."""

STALLED_ACTORS = ("frontend", "transport", "consensus", "applier", "election_timer", "log_writer")

CALM_SECONDS = (0.5, 2.0)
"""Between two faults of a sequence."""
SECONDS_A_KIND = 6.5
"""Enough for the longest fault of any kind, and calm."""
LEAST_KILLS = 3
"""How often each actor of each node must be killed in a run of a minute or more."""
MIN_KILL_EVERY_SECONDS = 0.4
"""Faster kills would leave the cluster no time to serve. So a short run does not kill all actors."""
MAX_KILL_EVERY_SECONDS = 1.0
MAX_BOUNDARY = 6
"""The most kill points that an actor may pass before it dies."""


@dataclass(frozen=True)
class Fault:
    """One fault: `at_s` seconds after the start of the run, for `for_s` seconds.

    `kind`: one of KINDS. `what`: its variant. `whom`: leader, any, majority, all, or the name of a node. `draw`: the
    seed for what is decided when the fault begins. `parameters`: of this variant.
    """

    at_s: float
    for_s: float
    kind: str
    what: str
    whom: str
    draw: int
    parameters: dict[str, Any] = field(default_factory=dict)


def make_schedule(
    seed: int, kinds: Iterable[str], nodes: Sequence[str], actors: Sequence[str], duration_s: float
) -> list[Fault]:
    """Return all faults of a run in order of time; the last one ends before the run does. Equal arguments give equal
    schedules, whatever PYTHONHASHSEED is."""
    chosen = set(kinds)
    faults = _actor_deaths(Random(f"{seed} actors"), nodes, actors, duration_s) if "actors" in chosen else []
    for strand in (PROCESS_KINDS, LINK_KINDS):
        names = [kind for kind in strand if kind in chosen]
        if names:
            faults += _strand(Random(f"{seed} {' '.join(names)}"), names, duration_s)
    return sorted(faults, key=lambda fault: fault.at_s)


def _actor_deaths(rng: Random, nodes: Sequence[str], actors: Sequence[str], duration_s: float) -> list[Fault]:
    """Return rounds in which every actor of every node is killed once, each in a random order."""
    pairs = [(node, actor) for node in nodes for actor in actors]
    # Half a round more than necessary: some kills find their node down, and are made up for later.
    every_s = duration_s / (len(pairs) * (LEAST_KILLS + 0.5))
    every_s = min(max(every_s, MIN_KILL_EVERY_SECONDS), MAX_KILL_EVERY_SECONDS)
    faults: list[Fault] = []
    at_s = every_s
    while at_s < duration_s:
        for node, actor in rng.sample(pairs, len(pairs)):
            boundary = rng.choice((0, 0, rng.randint(1, MAX_BOUNDARY)))
            if at_s < duration_s:
                parameters = {"actor": actor, "boundary": boundary}
                faults.append(Fault(at_s, 0.0, "actors", "kill-actor", node, rng.getrandbits(32), parameters))
            at_s += every_s
    return faults


def _strand(rng: Random, kinds: list[str], duration_s: float) -> list[Fault]:
    faults: list[Fault] = []
    order = cycle(rng.sample(kinds, len(kinds)))
    variants = {kind: _turns(rng, VARIANTS[kind]) for kind in kinds}
    # In a short run all faults are shorter, so that every kind has a turn.
    scale = min(1.0, duration_s / (SECONDS_A_KIND * len(kinds)))
    at_s = rng.uniform(*CALM_SECONDS) * scale
    while True:
        kind = next(order)
        what, whom, least_s, most_s = next(variants[kind])
        for_s = rng.uniform(least_s, most_s) * scale
        if at_s + for_s > duration_s:
            return faults
        faults.append(Fault(at_s, for_s, kind, what, whom, rng.getrandbits(32), _parameters(rng, what)))
        at_s += for_s + rng.uniform(*CALM_SECONDS) * scale


def _turns(rng: Random, variants: Sequence[tuple[str, str, float, float]]) -> Iterator[tuple[str, str, float, float]]:
    while True:
        yield from rng.sample(variants, len(variants))


def _parameters(rng: Random, what: str) -> dict[str, Any]:
    if what == "stall":
        return {"actor": rng.choice(STALLED_ACTORS)}
    if what == "slow":
        least = rng.randint(1, 20)
        return {"ms": [least, least + rng.randint(5, 60)]}
    if what == "delay":
        least = rng.choice((1, 5, 20))
        return {"ms": [least, least + rng.choice((10, 40, 120))]}
    if what == "drop":
        return {"share": rng.choice((0.02, 0.1, 0.25))}
    return {}
