"""Harnesses for the ZeroMQ ports, with real connections."""

import select
import socket
import sys
from contextlib import ExitStack, closing, contextmanager

import pytest
import zmq

from tests.unit.eventually import eventually
from zraft.net.curve import ClientSecurity, ServerSecurity, new_pair
from zraft.ports.gatekeeper import Gatekeeper
from zraft.ports.peers import PeerPort
from zraft.ports.router import RouterPort
from zraft.ports.slots import spare_slots
from zraft.ports.zap import ZapPort

LIMIT = 16
SPARE = spare_slots(LIMIT)
MIB = 1024 * 1024

needs_counters = pytest.mark.skipif(sys.platform != "linux", reason="requires Linux's TCP_INFO")


@contextmanager
def listening(context, make_port, connections=LIMIT, requires_auth=False, address="tcp://127.0.0.1:*"):
    """Yield the port that `make_port` creates from a gatekeeper."""
    gatekeeper = Gatekeeper(context, requires_auth)
    with closing(make_port(gatekeeper)) as port, closing(gatekeeper):
        port.bind(address, connections)
        gatekeeper.start()
        yield port


def client_port(context, security=None, **options):
    return listening(
        context, lambda gatekeeper: RouterPort(gatekeeper, "client", security), requires_auth=bool(security), **options
    )


def peer_port(context, **options):
    return listening(context, PeerPort, **options)


def address_of(port):
    return "127.0.0.1", int(port.endpoints[0].rpartition(":")[2])


def is_closed(connection):
    """Return whether the other end has closed a plain socket. Discards its input."""
    try:
        while select.select([connection], [], [], 0)[0]:
            if not connection.recv(65536):
                return True
    except ConnectionError:
        return True
    return False


class Scene(ExitStack):
    """A client port that echoes frames, but only while the test calls `serve`. Otherwise its actor is stalled."""

    def __init__(self, context, has_auth):
        super().__init__()
        self.context = context
        pair = new_pair()
        self.zap = self.enter_context(closing(ZapPort(context)))
        self.credentials = ClientSecurity(new_pair(), pair.public) if has_auth else None
        self.port = self.enter_context(client_port(context, ServerSecurity(pair, "clients") if has_auth else None))

    def authenticate(self):
        for request in self.zap.drain(100):
            self.zap.respond(request, True)

    def serve(self):
        self.authenticate()
        for sender, frame in self.port.drain(100):
            self.port.send(sender, b"busy" if sender in self.port.surplus_connections else frame[:10])

    def raw(self, source="127.0.0.1"):
        return self.enter_context(socket.create_connection(address_of(self.port), 30, (source, 0)))

    def connect(self, **settings):
        """Return a client that is connecting, and never reconnects."""
        client = self.enter_context(self.context.socket(zmq.DEALER))
        for name, value in {"linger": 0, "immediate": 1, "reconnect_ivl": -1, **settings}.items():
            setattr(client, name, value)
        if self.credentials:
            self.credentials.apply(client)
        client.connect(self.port.endpoints[0])
        return client

    def client(self, **settings):
        """Return a connected client."""
        client = self.connect(**settings)
        eventually(lambda: self.serve() or client.poll(1, zmq.POLLOUT))
        return client

    def sender_of(self, client):
        """Send a frame, and return the name under which the port knows the client."""
        client.send(b"?")
        frames = []
        eventually(lambda: frames.extend(self.port.drain(1)) or frames)
        return frames[0][0]

    def is_served(self, client):
        client.send(b"echo", zmq.NOBLOCK)
        eventually(lambda: self.serve() or client.poll(1))
        return client.recv() == b"echo"


def is_disconnected(client):
    return not client.poll(0, zmq.POLLIN | zmq.POLLOUT)
