"""The links that a node opens at startup are the ones that its actors use."""

import pytest

from tests.unit.actors.simulated import ACTORS, Scene, tiny_chunks
from zraft.actors.links import HUBS, LINKS
from zraft.sim.slot import SimContext


@pytest.mark.slow
def test_the_listed_links_are_those_in_use(monkeypatch):
    used, push = set(), SimContext._push

    def record(context, to, envelope):
        used.add(frozenset((context.name, to)))
        push(context, to, envelope)

    monkeypatch.setattr(SimContext, "_push", record)
    with tiny_chunks():
        scene = Scene(1).begin()
        scene.cut_off(scene.pick("leader"))  # it needs a snapshot afterwards
        scene.serve(40)
        scene.finish()
    assert {pair for pair in used if pair <= set(ACTORS) - HUBS} == LINKS
