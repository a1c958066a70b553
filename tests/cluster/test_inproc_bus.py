"""The defining requirement, on a real node: actors have their own threads, and share nothing but inproc sockets."""

import gc
import itertools
import logging
import threading
import types
from contextlib import contextmanager
from enum import Enum
from pathlib import Path

import pytest
import zmq

from zraft.bus.actor import Actor
from zraft.bus.encoding import unpack_bus
from zraft.node.config import load_config
from zraft.node.process import NodeRuntime
from zraft.testing import Cluster

CORE = ["frontend", "transport", "consensus", "applier", "election_timer", "log_writer"]
RELEASED_THREADS = [CORE, ["snapshot_writer"], ["json_gateway"]]


@contextmanager
def leader_in_this_process(**settings):
    """Yield n1 of a cluster of three, after it has served writes and reads as the leader."""
    with Cluster(**settings) as cluster, cluster.client(20) as client:
        node = NodeRuntime(load_config(cluster.folder / "n1.yaml"))
        thread = threading.Thread(target=node.run)
        thread.start()
        try:
            for name in ("n2", "n3"):
                cluster.nodes[name].start()
            client.set("k", "")
            cluster.wait_converged()
            client.transfer_leadership("n1")
            for number in range(100):
                client.set("k", str(number))
                assert client.get("k") == b"%d" % number
            yield node
        finally:
            node.stop("the test is over")
            thread.join()


@pytest.fixture
def handled(monkeypatch):
    """Record (actor, thread, whether the message came from the actor's socket) for each handler call."""
    calls, last = [], {}
    receive, initialize = zmq.Socket.recv, Actor.__init__

    def recording_receive(socket, *arguments, **options):
        frame = receive(socket, *arguments, **options)
        if socket.type == zmq.PULL:
            last[socket.last_endpoint.decode()] = frame
        return frame

    class CheckedHandlers(dict):
        def __getitem__(self, kind):
            def handle(sender, message):
                frame = last.pop(f"inproc://n1/{self.actor}", None)
                calls.append((self.actor, threading.get_ident(), bool(frame) and unpack_bus(frame).message == message))
                dict.__getitem__(self, kind)(sender, message)

            return handle

    def checked_initialize(actor, context):
        initialize(actor, context)
        actor.handlers = CheckedHandlers(actor.handlers)
        actor.handlers.actor = context.name

    monkeypatch.setattr(zmq.Socket, "recv", recording_receive)
    monkeypatch.setattr(Actor, "__init__", checked_initialize)
    return calls


@pytest.mark.parametrize(
    ("settings", "threads"), [pytest.param({}, 6, marks=pytest.mark.essential), ({"threads": RELEASED_THREADS}, 2)]
)
def test_every_message_arrives_through_an_inproc_socket(handled, settings, threads):
    with leader_in_this_process(**settings):
        calls = list(handled)
    assert {actor for actor, _, through_socket in calls if not through_socket} == set()
    assert len({thread for actor, thread, _ in calls if actor in CORE}) == threads
    for name in set(CORE) - {"election_timer"}:
        assert sum(actor == name for actor, _, _ in calls) >= 50, name


def reachable_state(actor):
    """Return the mutable objects that an actor holds, by id. Code, and what it closes over, is not state."""
    skipped = (type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType, Enum, Path, logging.Logger)
    immutable = (tuple, frozenset, str, bytes, int, float, type(None))
    seen, pending = {}, [actor]
    while pending:
        value = pending.pop()
        if id(value) not in seen and not isinstance(value, (*skipped, zmq.Context)):
            seen[id(value)] = value
            pending += gc.get_referents(value)
    return {key: value for key, value in seen.items() if not isinstance(value, immutable) and value != {}}


@pytest.mark.essential
def test_actors_share_no_mutable_state():
    with leader_in_this_process(profile=4) as node:
        actors = {name: slot.actor for host in node.hosts for name, slot in host.slots.items() if name in CORE}
        states = {name: reachable_state(actor) for name, actor in actors.items()}
    for one, other in itertools.combinations(CORE, 2):
        assert [states[one][key] for key in states[one].keys() & states[other].keys()] == [], (one, other)
