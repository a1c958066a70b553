"""CURVE authentication on real sockets: accepted clients, failure messages and retries."""

import socket
import socketserver
import threading
import time
from contextlib import ExitStack
from math import inf
from unittest.mock import Mock

import pytest
import zmq

from tests.patience import PATIENT_SECONDS
from tests.unit.eventually import eventually
from tests.unit.ports.port_bench import client_port, peer_port
from zraft.net import dealer as module
from zraft.net import options
from zraft.net.curve import ClientSecurity, ServerSecurity, new_pair
from zraft.net.dealer import Dealer
from zraft.net.handshakes import REPEATED, Greeting
from zraft.ports import peers
from zraft.ports.zap import ZapPort

ABORTED = (
    "uses another cluster's credentials, or cannot authenticate clients right now, "
    "or is a proxy without a working node behind it"
)

pytestmark = pytest.mark.slow

NODES, CLIENT = new_pair(), new_pair()
LISTENING = ServerSecurity(NODES, "clients")
KNOWN = ClientSecurity(CLIENT, NODES.public)


class Server:
    """A listening socket with a ZAP handler."""

    def __init__(self, security, port=0):
        self.context = zmq.Context()
        self.zap = ZapPort(self.context)
        self.known = {CLIENT.public}
        self.answers = True
        address = f"tcp://127.0.0.1:{port or '*'}"
        self.exit_stack = ExitStack()
        self.router = self.exit_stack.enter_context(client_port(self.context, security, address=address))
        self.endpoint = self.router.endpoints[0]
        self.questions = []

    def serve(self):
        """Handle pending ZAP requests, and return the received frames."""
        for question in self.zap.drain(10) if self.answers else []:
            self.questions.append(question)
            self.zap.respond(question, question.key in self.known)
        return self.router.drain(10)

    def close(self):
        self.exit_stack.close()
        self.zap.close()
        self.context.destroy(linger=0)


@pytest.fixture
def make(monkeypatch):
    monkeypatch.setattr(module, "CHECK_SECONDS", 0.1)
    context, made = zmq.Context(), []

    def make_one(kind, *args):
        made.append(kind(*args) if kind is Server else kind(context, *args))
        return made[-1]

    yield make_one
    for one in made:
        one.close()
    context.destroy(linger=0)


def exchange(server, dealer, seconds=PATIENT_SECONDS):
    """Send until a frame arrives and return it, or return the dealer's connection error."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        dealer.send(b"hello")
        if frames := server.serve():
            return frames[0]
        if dealer.last_error():
            return dealer.last_error()
        time.sleep(0.005)
    return None


def test_a_listed_client_is_accepted_and_identified_in_each_frame(make):
    server = make(Server, LISTENING)
    connection, frame = exchange(server, make(Dealer, server.endpoint, 10, True, KNOWN))
    assert frame == b"hello"
    assert connection[5:] == f"{CLIENT.public}127.0.0.1".encode()
    assert [(question.key, question.domain) for question in server.questions] == [(CLIENT.public, "clients")]


def test_a_reply_finds_the_connection(make):
    server = make(Server, LISTENING)
    dealer = make(Dealer, server.endpoint, 10, True, KNOWN)
    connection, _ = exchange(server, dealer)
    server.router.send(connection, b"hello yourself")
    assert dealer.socket.poll(1000 * PATIENT_SECONDS)
    assert dealer.socket.recv() == b"hello yourself"


@pytest.mark.parametrize(
    ("listening", "key", "last_error"),
    [
        (LISTENING, None, "requires authentication"),
        (LISTENING, ClientSecurity(new_pair(), NODES.public), "rejected these credentials"),
        (
            LISTENING,
            ClientSecurity(CLIENT, new_pair().public),
            "uses another cluster's credentials, or cannot authenticate",
        ),
        (None, KNOWN, "has authentication disabled: connect without credentials"),
    ],
)
def test_other_clients_are_rejected_with_a_reason(make, listening, key, last_error):
    server = make(Server, listening)
    dealer = make(Dealer, server.endpoint, 10, True, key)
    eventually(lambda: exchange(server, dealer).startswith(last_error))


def test_a_rejected_node_logs_the_reason_without_incoming_traffic(make, context, exit_stack, monkeypatch, caplog):
    monkeypatch.setattr(peers, "CHECK_SECONDS", 0.1)
    server = make(Server, LISTENING)
    port = exit_stack.enter_context(peer_port(context))
    port.set_peers({"n2": server.endpoint})
    eventually(lambda: port.send("n2", b"vote") or "no connection to n2" in caplog.text)
    assert f"no connection to n2: {server.endpoint} requires authentication" in caplog.text


@pytest.mark.usefixtures("stall_free_clock")
def test_no_client_is_accepted_while_the_zap_handler_is_silent(make):
    server = make(Server, LISTENING)
    server.answers = False
    dealer = make(Dealer, server.endpoint, 10, True, KNOWN)
    assert exchange(server, dealer, 0.5) is None
    server.answers = True
    assert exchange(server, dealer)[1] == b"hello"


def test_no_client_is_accepted_without_a_zap_handler(make):
    server = make(Server, LISTENING)
    server.zap.close()
    server.answers = False
    dealer = make(Dealer, server.endpoint, 10, True, KNOWN)
    assert not isinstance(exchange(server, dealer, 0.5), tuple)


def test_a_rejected_client_is_accepted_once_it_is_listed(make):
    server = make(Server, LISTENING)
    server.known.clear()
    dealer = make(Dealer, server.endpoint, 10, True, KNOWN)
    assert exchange(server, dealer) == "rejected these credentials"
    server.known.add(CLIENT.public)
    eventually(lambda: isinstance(exchange(server, dealer), tuple))


def test_a_rejection_is_forgotten_once_the_node_is_down(make, monkeypatch):
    """Otherwise an outage that follows a brief rejection would count as a revocation."""
    monkeypatch.setattr("zraft.net.dealer.CHECK_SECONDS", 0.05)
    monkeypatch.setattr("zraft.net.dealer.AUTH_REOPEN_SECONDS", 0.2)
    server = make(Server, LISTENING)
    server.known.clear()
    dealer = make(Dealer, server.endpoint, 10, True, KNOWN)
    assert exchange(server, dealer) == "rejected these credentials"
    server.close()
    eventually(lambda: not dealer.send(b"hello") and not dealer.last_error())


@pytest.mark.parametrize("key", [None, KNOWN])
def test_a_link_recovers_when_the_peer_enables_or_disables_auth(make, key):
    """In a rolling restart, one of the two nodes switches first."""
    first = make(Server, LISTENING if key is None else None)
    dealer = make(Dealer, first.endpoint, 10, False, key)
    assert isinstance(exchange(first, dealer), str)
    port = int(first.endpoint.rsplit(":", 1)[1])
    first.close()
    second = make(Server, None if key is None else LISTENING, port)
    eventually(lambda: isinstance(exchange(second, dealer), tuple))


@pytest.mark.parametrize(
    ("mechanism", "key", "reason"),
    [(b"CURVE", None, "requires authentication"), (b"NULL", KNOWN, "has authentication")],
)
def test_a_link_learns_of_a_disagreement_although_the_peer_always_closes_first(make, mechanism, key, reason):
    """On a busy machine, the peer can see the mismatch before it has sent its own mechanism, every time."""

    class Peer(socketserver.BaseRequestHandler):
        def handle(self):
            start = self.request.recv(64)
            if len(start) > 10:  # libzmq sends only its signature at first
                self.request.sendall(start + b"\x01" + mechanism.ljust(52, b"\0"))

    with socketserver.TCPServer(("127.0.0.1", 0), Peer) as peer:
        dealer = make(Dealer, f"tcp://127.0.0.1:{peer.server_address[1]}", 10, False, key)
        thread = threading.Thread(target=peer.serve_forever, args=[0.01])
        thread.start()
        try:
            eventually(lambda: dealer.last_error().startswith(reason))
        finally:
            peer.shutdown()
            thread.join()


def test_a_link_asks_for_one_greeting_and_only_after_repeated_aborts(make, monkeypatch):
    monkeypatch.setattr(module, "Greeting", greeting := Mock(return_value=Mock(error="")))
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        dealer = make(Dealer, f"tcp://127.0.0.1:{proxy.getsockname()[1]}", 10, False, None)
        for aborted in range(1, REPEATED + 3):
            proxy.accept()[0].close()
            eventually(lambda aborted=aborted: not dealer.last_error() and dealer._handshakes.aborted == aborted)
            assert greeting.call_count == (aborted >= REPEATED)


def test_aborted_handshakes_add_up_across_reconnections(make, monkeypatch):
    """On a long link, the client reconnects after one or two. It would never try the keys of a rotated cluster."""
    monkeypatch.setattr(module, "Greeting", Mock(return_value=Mock(error="")))
    monkeypatch.setattr(module, "CLIENT_RECONNECT_MS", 600_000)
    monkeypatch.setitem(options._OPTIONS, zmq.HANDSHAKE_IVL, 0)
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        dealer = make(Dealer, f"tcp://127.0.0.1:{proxy.getsockname()[1]}", 10, True, KNOWN)
        for aborted in range(1, REPEATED):
            proxy.accept()[0].close()
            eventually(lambda aborted=aborted: not dealer.last_error() and dealer._handshakes.aborted == aborted)
            dealer._check_at = dealer._worked_at = -inf
            assert dealer.maintain()
        proxy.accept()[0].close()
        eventually(lambda: dealer.last_error() == ABORTED)


def test_frames_from_a_client_that_chose_its_identity_are_dropped(make):
    """Another client could reuse the identity and receive the responses."""
    server = make(Server, LISTENING)
    dealer = make(Dealer, server.endpoint, 10, True, KNOWN)
    dealer.socket.setsockopt(zmq.ROUTING_ID, b"mine!")
    dealer._connect(server.endpoint)  # with that option

    def has_dropped_a_frame():
        assert exchange(server, dealer, 0.5) is None
        return server.router.surplus_parts > 0

    eventually(has_dropped_a_frame)


@pytest.mark.parametrize(
    ("listening", "has_credentials"), [(LISTENING, False), (None, True)], ids=["needed", "surplus"]
)
def test_one_greeting_shows_a_disagreement_about_authentication(make, listening, has_credentials):
    server = make(Server, listening)
    agreeing, disagreeing = (Greeting(server.endpoint, each) for each in (not has_credentials, has_credentials))
    eventually(lambda: "authentication" in disagreeing.error)
    assert agreeing.error == ""


@pytest.mark.usefixtures("stall_free_clock")
def test_a_client_reports_rotated_cluster_credentials(make, monkeypatch):
    """Failed handshakes are not counted while the client is idle."""
    monkeypatch.setattr(module, "AUTH_REOPEN_SECONDS", 0.3)
    monkeypatch.setattr(module, "CLIENT_RECONNECT_MS", 25)
    first = make(Server, LISTENING)
    dealer = make(Dealer, first.endpoint, 10, True, KNOWN)
    assert exchange(first, dealer)[1] == b"hello"
    time.sleep(0.2)
    exchange(first, dealer)
    assert not dealer._handshakes.counts
    port = int(first.endpoint.rsplit(":", 1)[1])
    first.close()
    second = make(Server, ServerSecurity(new_pair(), "clients"), port)
    assert exchange(second, dealer) == ABORTED
    time.sleep(0.2)
    assert not dealer._handshakes.counts
    assert dealer.last_error() == ABORTED
