"""The authenticator responds to ZAP requests and keeps the frontend's access list up to date."""

import pytest

from tests.unit.fake_bus import FakeContext, FakePort, deliver
from tests.wording import mentions
from zraft.actors.authenticator import RELOAD_INTERVAL_MS, Authenticator
from zraft.auth import directory as keys
from zraft.auth.files import read_credentials
from zraft.auth.node import NodeAuth
from zraft.messages import AccessListUpdate, Quota, Reconfigure
from zraft.ports.zap import ZapRequest
from zraft.protocol.kinds import Role


class FakeZapPort(FakePort):
    def respond(self, request, is_known):
        self.sent.append((request.asker, is_known))


class Scene:
    def __init__(self, directory):
        keys.create(directory)
        self.directory = directory
        self.port = FakeZapPort()
        self.context = FakeContext("authenticator", 1, ports={"zap": self.port})
        self.actor = Authenticator(self.context, NodeAuth(directory))
        self.actor.on_start()

    def sent_lists(self):
        """Return the client names in each access list sent since the last call."""
        sent = self.context.taken()
        assert all(to == "frontend" and type(message) is AccessListUpdate for to, message in sent)
        return [sorted(client.name for client in message.clients.values()) for _, message in sent]

    def poll(self):
        self.context.clock.now_ms, self.actor.wakeup_ms = self.actor.wakeup_ms, None
        self.actor.on_wakeup(self.context.clock.now_ms)


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path / "keys")


NODE = "a node of this cluster"


def test_the_access_list_is_sent_on_start_and_after_a_frontend_restart(scene):
    assert scene.sent_lists() == [[NODE, "admin"]]
    scene.actor.on_neighbour_restarted("applier")
    assert scene.sent_lists() == []
    scene.actor.on_neighbour_restarted("frontend")
    assert scene.sent_lists() == [[NODE, "admin"]]


def test_an_access_list_change_takes_effect_within_two_seconds(scene):
    scene.sent_lists()
    began_ms = scene.context.clock.now_ms
    path = keys.add(scene.directory, "web", Role.READ)
    while not (sent_lists := scene.sent_lists()):
        scene.poll()
    assert sent_lists == [[NODE, "admin", "web"]]
    assert scene.context.clock.now_ms - began_ms <= 2_000 - RELOAD_INTERVAL_MS
    key = read_credentials(path).pair.public
    scene.actor.receive_frames("zap", [ZapRequest(b"a", b"1", "clients", "10.0.0.1", key)])
    assert scene.port.sent == [(b"a", True)]


def test_a_reload_applies_the_access_list_at_once(scene):
    scene.sent_lists()
    keys.add(scene.directory, "web", Role.READ)
    deliver(scene.actor, "supervisor", Reconfigure(Quota(1 << 30, False)))
    assert scene.sent_lists() == [[NODE, "admin", "web"]]


def test_failed_authentication_is_logged_and_counted(scene, caplog):
    scene.actor.receive_frames("zap", [ZapRequest(b"a", b"1", "peers", "10.0.0.1", "x" * 40)])
    assert scene.port.sent == [(b"a", False)]
    (message,) = caplog.messages
    assert mentions(message, f"refused ... {'x' * 40} ... 10.0.0.1 ... peer port ... node credentials")
    status = scene.actor.status()
    assert status["access_refused"] == 1
    assert (status["access"]["clients"], status["access"]["trouble"]) == (1, "")
