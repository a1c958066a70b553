"""Kills a simulated actor once at each place in its code that a scenario reaches.

Most of an actor's kill points repeat a few places, and each kill needs a run of its own. A first run therefore records
the place of every kill point: its call stack, and the type of the message. The simulation is deterministic, so a later
run reaches the same place after the same number of kill points.
"""

import sys
from contextlib import contextmanager
from traceback import walk_stack

import pytest

from tests.unit.actors.simulated import actor, incarnations, process_of
from zraft.bus.delivery import Incarnation


def is_back(machine, name):
    return incarnations(machine)[name] >= 2 and actor(machine, name) is not None


def time_for(name, kill_points):
    """Return the milliseconds until a kill. The timer of a follower sends only a sample each second."""
    return 5_000 + 1_300 * kill_points if name == "election_timer" else max(5_000, 60 * kill_points)


def kill(scene, machine, name, kill_points):
    """Kill an actor after this many kill points, and wait for its restart."""
    process_of(machine).ask_kill(name, kill_points)
    scene.run_until(lambda: is_back(machine, name), within_ms=time_for(name, kill_points))


def kill_at_each_place(prepare, name, kill_points, seeds):
    """Yield (scene, machine) after each kill. `prepare(seed)` returns them too. Further seeds add only new places."""
    covered = set()
    for seed in seeds:
        with _recorded_places() as places:
            kill(*prepare(seed), name, kill_points)
        assert len(places) == kill_points + 1
        for count, place in enumerate(places[1:], 1):  # a count of 0 would kill between two messages instead
            if place not in covered:
                covered.add(place)
                with _recorded_places() as reached:
                    scene, machine = prepare(seed)
                    kill(scene, machine, name, count)
                assert reached[-1] == place
                yield scene, machine


@contextmanager
def _recorded_places():
    """Record each place while a kill is pending. Start actors inside this block: some bind `kill_point` at startup."""
    places, kill_point = [], Incarnation.kill_point

    def record(incarnation):
        if incarnation.kill_points_left is not None:
            caller = sys._getframe(1)
            stack = [(frame.f_globals["__name__"], line) for frame, line in walk_stack(caller)]
            in_node = [(module, line) for module, line in stack if not module.startswith(("tests.", "zraft.sim."))]
            places.append((type(caller.f_locals.get("message")), *in_node))
        kill_point(incarnation)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Incarnation, "kill_point", record)
        yield places
