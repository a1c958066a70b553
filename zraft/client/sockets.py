"""The ZeroMQ sockets of a client core, used by both runners."""

from __future__ import annotations

import zmq

from zraft.client.protocol.core import ClientCore
from zraft.client.protocol.outbox import Outgoing
from zraft.net.dealer import Dealer
from zraft.net.options import Security

POLLIN, POLLOUT = int(zmq.POLLIN), int(zmq.POLLOUT)  # an operation on a zmq.PollEvent costs a microsecond

# Frames have a maximum size, so this bounds memory use. A send to a full queue fails instead of blocking.
_SEND_QUEUE_FRAMES = 64


class Sockets:
    """One DEALER per endpoint, opened on the first send. Not thread-safe. `security` holds any credentials."""

    def __init__(self, security: Security | None = None) -> None:
        self._security = security
        self._context = zmq.Context()
        self._dealers: dict[str, Dealer] = {}
        self.by_endpoint: dict[str, zmq.Socket[bytes]] = {}
        self.endpoint_of: dict[zmq.Socket[bytes], str] = {}

    def send(self, core: ClientCore, outgoing: Outgoing, now: float) -> bool:
        """Send one frame without blocking. If ZeroMQ rejects it, notify the core and return False."""
        endpoint = outgoing.endpoint
        trouble, is_cut = "", False
        try:
            dealer = self._dealers.get(endpoint)
            if dealer is None:
                dealer = Dealer(self._context, endpoint, _SEND_QUEUE_FRAMES, security=self._security)
                self._dealers[endpoint] = dealer
                self.by_endpoint[endpoint] = dealer.socket
                self.endpoint_of[dealer.socket] = endpoint
            sent = dealer.send(outgoing.frame)
            if not sent:
                trouble, is_cut = dealer.trouble(), dealer.take_cut()
        except zmq.ZMQError:  # the endpoint is invalid
            sent = False
        if not sent:
            core.on_send_failed(outgoing, now, trouble, is_cut)
        return sent

    def drop(self, endpoint: str) -> None:
        """Close the socket for `endpoint`. It must be open, and no longer registered with a poller."""
        del self.endpoint_of[self.by_endpoint.pop(endpoint)]
        self._dealers.pop(endpoint).close()

    def close(self) -> None:
        for dealer in self._dealers.values():
            dealer.close()
        self._dealers.clear()
        self.by_endpoint.clear()
        self.endpoint_of.clear()
        self._context.term()
