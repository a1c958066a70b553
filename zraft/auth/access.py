"""Authorization: the frontend checks every request against the role of its client."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

from zraft.auth.connection import address_of, key_of
from zraft.auth.roles import REQUIRED_ROLE, Role
from zraft.wire import KINDS_WITHOUT_EFFECT, ReplyStatus, RequestKind

LOG_EVERY_MS = 1_000

_UNKNOWN_KEY = "the client's credentials are not in this node's access list"

Request = tuple[int, int, bytes]
Reply = tuple[int, int, bytes]


class RefusalLog:
    """Logs denied clients with the reason, at most once per second."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._next_log_ms = 0
        self._suppressed = 0

    def add(self, now_ms: int, address: str, name: str, reason: str) -> None:
        if now_ms < self._next_log_ms:
            self._suppressed += 1
            return
        more = f" ({self._suppressed} more refused since the last message)" if self._suppressed else ""
        self._log.warning("refused %s at %s: %s%s", name, address, reason, more)
        self._next_log_ms = now_ms + LOG_EVERY_MS
        self._suppressed = 0


class Access:
    """Authorizes requests by role. Until `set_clients` is called, every request gets the response BUSY."""

    def __init__(self, log: logging.Logger) -> None:
        self._clients: dict[bytes, tuple[str, int]] | None = None
        self._log = RefusalLog(log)

    def set_clients(self, clients: Mapping[str, tuple[str, int]]) -> None:
        """Replace the access list, which maps each public key to a name and a role."""
        self._clients = {key.encode(): client for key, client in clients.items()}

    def sort(
        self, connection: bytes, requests: Sequence[Request], now_ms: int
    ) -> tuple[tuple[Request, ...], list[Reply]]:
        """Return the authorized requests, and the responses that deny the others.

        A CLUSTER request never gets a response, because it only identifies the cluster that the other requests are for.
        """
        if self._clients is None:
            waiting = [request_id for request_id, kind, _ in requests if kind != RequestKind.CLUSTER]
            return (), [(request_id, ReplyStatus.BUSY, b"") for request_id in waiting]
        name, role = self._clients.get(key_of(connection), ("", 0))
        allowed, refusals = [], []
        for request in requests:
            request_id, kind, _ = request
            if role >= REQUIRED_ROLE.get(kind, Role.ADMIN):
                allowed.append(request)
            elif kind != RequestKind.CLUSTER:
                refusals.append((request_id, int(ReplyStatus.FORBIDDEN), self._denial(name, role, kind)))
        if refusals:
            self._log.add(now_ms, address_of(connection), name or "an unknown client", refusals[0][2].decode())
        return tuple(allowed), refusals

    def withdraw(self, connection: bytes, kind: int) -> tuple[int, bytes] | None:
        """Return the response for a pending request that is no longer authorized, or None if it still is."""
        name, role = (self._clients or {}).get(key_of(connection), ("", 0))
        if role >= REQUIRED_ROLE.get(kind, Role.ADMIN):
            return None
        if kind in KINDS_WITHOUT_EFFECT:
            return ReplyStatus.FORBIDDEN, self._denial(name, role, kind)
        return ReplyStatus.UNKNOWN, b""

    def _denial(self, name: str, role: int, kind: int) -> bytes:
        if not role:
            return _UNKNOWN_KEY.encode()
        required = REQUIRED_ROLE.get(kind, Role.ADMIN)
        # The etcd gateway, including released versions, matches on "this needs the role".
        return f"this needs the role {required.word}; {name} has the role {Role(role).word}".encode()
