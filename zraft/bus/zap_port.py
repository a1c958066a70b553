"""The socket on which ZeroMQ asks whether a client or peer with this key may connect (its protocol ZAP, RFC 27)."""

from __future__ import annotations

from typing import Any, NamedTuple

import zmq
from zmq.utils import z85

from zraft.auth.connection import user_id
from zraft.bus.ports import Listen
from zraft.net.curve import KEY_BYTES

_ADDRESS = "inproc://zeromq.zap.01"
_VERSION = b"1.0"


class KeyQuestion(NamedTuple):
    """May the owner of this public key, at this IP address, connect to the port that `domain` names?"""

    asker: bytes
    request_id: bytes
    domain: str
    address: str
    key: str


class ZapPort:
    """`drain` returns `KeyQuestion`s. Until one is answered, that connection waits.

    The socket is a ROUTER, because a REP could not receive again if the actor died between a question and its answer.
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

    def drain(self, limit: int) -> list[KeyQuestion]:
        self.may_have_frames = True
        questions = []
        for _ in range(limit):
            if not self._socket.poll(0):
                self.may_have_frames = False
                break
            asker, _, _, request_id, domain, address, _, _, *credentials = self._socket.recv_multipart()
            key = z85.encode(credentials[0]).decode() if credentials and len(credentials[0]) == KEY_BYTES else ""
            questions.append(KeyQuestion(asker, request_id, domain.decode(), address.decode(), key))
        return questions

    def answer(self, question: KeyQuestion, is_known: bool) -> None:
        """Let the client in, or tell it that its key is unknown."""
        self.may_have_frames = True
        status = (b"200", b"", user_id(question.key, question.address)) if is_known else (b"400", b"", b"")
        self._socket.send_multipart([question.asker, b"", _VERSION, question.request_id, *status, b""], zmq.NOBLOCK)

    def close(self) -> None:
        self._socket.close()
