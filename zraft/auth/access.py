"""Which requests each client may make, as the frontend asks for each frame."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

from zraft.auth.connection import address_of, key_of
from zraft.auth.roles import NEEDED, Role
from zraft.wire import KINDS_WITHOUT_EFFECT, ReplyStatus, RequestKind

LOG_EVERY_MS = 1_000

_UNKNOWN_KEY = "this node does not know the key of this client (any more)"

Request = tuple[int, int, bytes]
Reply = tuple[int, int, bytes]


class RefusalLog:
    """Logs who was refused and why, at most once a second."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._say_at_ms = 0
        self._more = 0

    def add(self, now_ms: int, address: str, name: str, reason: str) -> None:
        if now_ms < self._say_at_ms:
            self._more += 1
            return
        more = f" ({self._more} more were refused since the last such line)" if self._more else ""
        self._log.warning("refused %s at %s: %s%s", name, address, reason, more)
        self._say_at_ms = now_ms + LOG_EVERY_MS
        self._more = 0


class Access:
    """The roles of the clients. Until `set_clients` is called, every request is answered BUSY."""

    def __init__(self, log: logging.Logger) -> None:
        self._clients: dict[bytes, tuple[str, int]] | None = None
        self._log = RefusalLog(log)

    def set_clients(self, clients: Mapping[str, tuple[str, int]]) -> None:
        """Take over who has which role: public key -> (name, role)."""
        self._clients = {key.encode(): client for key, client in clients.items()}

    def sort(
        self, connection: bytes, requests: Sequence[Request], now_ms: int
    ) -> tuple[tuple[Request, ...], list[Reply]]:
        """Return those of a client's requests that it may make, and replies to the others. CLUSTER gets none: it only
        says for which cluster the others are."""
        if self._clients is None:
            waiting = [request_id for request_id, kind, _ in requests if kind != RequestKind.CLUSTER]
            return (), [(request_id, ReplyStatus.BUSY, b"") for request_id in waiting]
        name, role = self._clients.get(key_of(connection), ("", 0))
        allowed, refusals = [], []
        for request in requests:
            request_id, kind, _ = request
            if role >= NEEDED.get(kind, Role.ADMIN):
                allowed.append(request)
            elif kind != RequestKind.CLUSTER:
                refusals.append((request_id, int(ReplyStatus.FORBIDDEN), self._why(name, role, kind)))
        if refusals:
            self._log.add(now_ms, address_of(connection), name or "an unknown key", refusals[0][2].decode())
        return tuple(allowed), refusals

    def withdraw(self, connection: bytes, kind: int) -> tuple[int, bytes] | None:
        """Return how to answer a request that waits, if the client may not make it any more."""
        name, role = (self._clients or {}).get(key_of(connection), ("", 0))
        if role >= NEEDED.get(kind, Role.ADMIN):
            return None
        if kind in KINDS_WITHOUT_EFFECT:
            return ReplyStatus.FORBIDDEN, self._why(name, role, kind)
        return ReplyStatus.UNKNOWN, b""

    def _why(self, name: str, role: int, kind: int) -> bytes:
        if not role:
            return _UNKNOWN_KEY.encode()
        return (
            f"this needs the role {NEEDED.get(kind, Role.ADMIN).word}; {name} has the role {Role(role).word}".encode()
        )
