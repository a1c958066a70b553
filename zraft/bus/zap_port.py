"""The socket on which libzmq sends authentication requests (ZAP, ZeroMQ RFC 27)."""

from __future__ import annotations

from typing import Any, NamedTuple

import zmq
from zmq.utils import z85

from zraft.auth.connection import user_id
from zraft.bus.ports import Listen
from zraft.net.curve import KEY_BYTES

_ADDRESS = "inproc://zeromq.zap.01"
_VERSION = b"1.0"


class ZapRequest(NamedTuple):
    """A ZAP request to authenticate a public key, connecting from `address` to the port identified by `domain`."""

    asker: bytes
    request_id: bytes
    domain: str
    address: str
    key: str


class ZapPort:
    """Receives ZAP requests. Each connection's handshake waits until its request gets a response.

    The socket is a ROUTER, because a REP socket would be stuck if the actor crashed between a request and its response.
    """

    def __init__(self, context: zmq.Context[Any]) -> None:
        self.may_have_frames = True
        self._socket = context.socket(zmq.ROUTER)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.setsockopt(zmq.RCVHWM, 0)  # libzmq's thread must not wait
        self._socket.setsockopt(zmq.SNDHWM, 0)
        self._socket.bind(_ADDRESS)

    def watch(self, listen: Listen) -> None:
        listen(self._socket)

    def drain(self, limit: int) -> list[ZapRequest]:
        self.may_have_frames = True
        requests = []
        for _ in range(limit):
            if not self._socket.poll(0):
                self.may_have_frames = False
                break
            asker, _, _, request_id, domain, address, _, _, *credentials = self._socket.recv_multipart()
            key = z85.encode(credentials[0]).decode() if credentials and len(credentials[0]) == KEY_BYTES else ""
            requests.append(ZapRequest(asker, request_id, domain.decode(), address.decode(), key))
        return requests

    def answer(self, request: ZapRequest, is_known: bool) -> None:
        """Accept the connection if `is_known` is true, otherwise reject it."""
        self.may_have_frames = True
        status = (b"200", b"", user_id(request.key, request.address)) if is_known else (b"400", b"", b"")
        self._socket.send_multipart([request.asker, b"", _VERSION, request.request_id, *status, b""], zmq.NOBLOCK)

    def close(self) -> None:
        self._socket.close()
