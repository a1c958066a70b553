"""A harness for a TcpPort with real connections."""

import selectors
import socket
import time

from tests.patience import PATIENT_SECONDS
from zraft.ports.tcp import MAX_CONNECTIONS, TcpPort

WAIT_SECONDS = PATIENT_SECONDS


def tcp_port(address, connections=MAX_CONNECTIONS, **options):
    port = TcpPort(**options)
    port.bind(address, connections)
    return port


class Bench:
    """A port and its clients."""

    def __init__(self, **options):
        self.port = tcp_port("tcp://127.0.0.1:0", **options)
        self.address = self.port._listeners[0].getsockname()
        self.clients = []
        watched = []
        self.port.watch(watched.append)
        self.descriptor = watched[0]

    def close(self):
        for client in self.clients:
            client.close()
        self.port.close()

    def connect(self):
        client = socket.create_connection(self.address, WAIT_SECONDS)
        self.clients.append(client)
        return client

    def drain_until(self, done):
        """Drain the port whenever it is readable, as a host does, until the expected frames arrive."""
        frames = []
        end = time.monotonic() + WAIT_SECONDS
        with selectors.DefaultSelector() as selector:
            selector.register(self.descriptor, selectors.EVENT_READ)
            while not done(frames):
                assert time.monotonic() < end, f"only {[(number, len(data)) for number, data in frames]}"
                if selector.select(0.05):
                    frames += self.port.drain(256)
        return frames

    def bytes_of(self, count, number=1):
        def done(frames):
            return sum(len(data) for one, data in frames if one == number) >= count

        return b"".join(data for one, data in self.drain_until(done) if one == number)
