"""authenticator: answers ZeroMQ, and tells the frontend whenever one of them has begun or the file has changed."""

import pytest

from tests.unit.fake_bus import FakeContext, FakePort
from zraft.actors.authenticator import LOOK_MS, Authenticator
from zraft.auth import directory as keys
from zraft.auth.files import read_client_key
from zraft.auth.node import NodeKeys
from zraft.auth.roles import Role
from zraft.bus.zap_port import KeyQuestion
from zraft.messages import KnownKeys


class FakeZapPort(FakePort):
    def answer(self, question, is_known):
        self.sent.append((question.asker, is_known))


class Scene:
    def __init__(self, folder):
        keys.create(folder)
        self.folder = folder
        self.port = FakeZapPort()
        self.context = FakeContext("authenticator", 1, ports={"zap": self.port})
        self.actor = Authenticator(self.context, NodeKeys(folder))
        self.actor.on_start()

    def told(self):
        """The names that the frontend was told since the last call."""
        sent = self.context.taken()
        assert all(to == "frontend" and type(message) is KnownKeys for to, message in sent)
        return [sorted(name for name, _ in message.clients.values()) for _, message in sent]

    def look(self):
        self.context.clock.now_ms, self.actor.wakeup_ms = self.actor.wakeup_ms, None
        self.actor.on_wakeup(self.context.clock.now_ms)


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path / "keys")


NODE = "a node of this cluster"


def test_the_frontend_is_told_at_the_start_and_when_it_begins_anew(scene):
    assert scene.told() == [[NODE, "admin"]]
    scene.actor.on_neighbour_restarted("applier")
    assert scene.told() == []
    scene.actor.on_neighbour_restarted("frontend")
    assert scene.told() == [[NODE, "admin"]]


def test_a_change_is_followed_within_two_seconds(scene):
    scene.told()
    began_ms = scene.context.clock.now_ms
    path = keys.add(scene.folder, "web", Role.READ)
    while not (told := scene.told()):
        scene.look()
    assert told == [[NODE, "admin", "web"]]
    assert scene.context.clock.now_ms - began_ms <= 2_000 - LOOK_MS
    key = read_client_key(path).pair.public
    scene.actor.receive_frames("zap", [KeyQuestion(b"a", b"1", "clients", "10.0.0.1", key)])
    assert scene.port.sent == [(b"a", True)]


def test_who_is_refused_is_logged_and_counted(scene, caplog):
    scene.actor.receive_frames("zap", [KeyQuestion(b"a", b"1", "peers", "10.0.0.1", "x" * 40)])
    assert scene.port.sent == [(b"a", False)]
    reason = "it is not the key of the nodes, and wants to connect as one"
    assert caplog.messages == [f"refused the key {'x' * 40} at 10.0.0.1: {reason}"]
    status = scene.actor.status()
    assert status["access_refused"] == 1
    assert (status["access"]["clients"], status["access"]["trouble"]) == (1, "")
