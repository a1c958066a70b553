"""Programs of two versions that open the replicated classes of gallery.py."""

from contextlib import contextmanager

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter


@contextmanager
def gallery_programs(released_code):
    """Yield an old and a new program on one current node. Each has imported the gallery as `g`."""
    with Cluster(CURRENT_CODE, nodes=1) as cluster:
        cluster.start()
        with interpreter(released_code, cluster) as old, interpreter(CURRENT_CODE, cluster) as new:
            for program in (old, new):
                program("(g := import_module('gallery')).__name__")
            yield old, new


@pytest.fixture
def pair(programs, request):
    """The test module's `programs`, in which `name` is unique to the test."""
    for program in programs:
        program(f"(name := {request.node.name!r})")
    return programs


def open_in(program, cls="Gallery", options=""):
    return program(f"(replica := Replicated(client, name, g.{cls}, checkpoint_every=4, {options})).position")
