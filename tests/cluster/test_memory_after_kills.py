"""A dead actor is freed without the garbage collector, whose full collections a node disables."""

import gc
import threading
import weakref
from contextlib import suppress
from operator import attrgetter

import pytest

from tests.cluster.cluster import eventually
from zraft import Client, OutcomeUnknown, Unavailable
from zraft.local.ports import HOST, PortReservation
from zraft.node.config import parse_config
from zraft.node.process import NodeRuntime


@pytest.fixture
def node(tmp_path):
    """A leader that runs in this process, without garbage collection."""
    ports = PortReservation()
    client, peer, http = (f"tcp://{HOST}:{ports.take()}" for _ in range(3))
    members = {"n1": {"client": client, "peer": peer}}
    settings = {"node": "n1", "data_dir": str(tmp_path), "cluster": members, "http": http, "chaos": True}
    runtime = NodeRuntime(parse_config(settings))
    thread = threading.Thread(target=runtime.run, daemon=True)
    thread.start()
    gc.disable()
    yield runtime
    gc.enable()
    runtime.stop("the test has ended")
    thread.join(20)
    ports.close()


def test_killed_actors_are_freed(node):
    endpoint = node.config.bind_client
    slots = {name: slot for host in node.hosts for name, slot in host.slots.items()}

    def kill(actor, *paths):
        """Kill an actor, and wait until it is freed along with the attributes at `paths`."""
        parts = [weakref.ref(slots[actor].actor)]
        parts += [weakref.ref(attrgetter(path)(slots[actor].actor)) for path in paths]
        with suppress(OutcomeUnknown):
            client.inject_fault(endpoint, {"op": "kill-actor", "actor": actor, "boundary": 0})
        eventually(f"{actor} is freed with {paths}", lambda: all(part() is None for part in parts))

    with Client([endpoint], timeout=20) as client:
        for number in range(8):
            client.set(f"large/{number}", bytes(1_000_000))
        eventually("all actors are up", lambda: node.supervisor.up)
        large_parts = {"consensus": ["raft.log"], "frontend": ["pending"], "applier": ["machine"]}
        for actor in node.actors:
            kill(actor, *large_parts.get(actor, ()))
            client.set("key", actor)

        client.inject_fault(endpoint, {"op": "stall-actor", "actor": "snapshot_writer", "ms": 60_000})
        with pytest.raises((OutcomeUnknown, Unavailable)):
            client.snapshot(endpoint, timeout=0.5)
        eventually("a snapshot is in progress", lambda: slots["applier"].actor.taker.taking)
        kill("applier", "machine", "machine._sessions._frozen")
        client.inject_fault(endpoint, {"op": "heal"})
