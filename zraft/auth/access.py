"""Authorization: the frontend checks every request against the role of its client.

Commands and reads of restricted credentials get a header with their prefixes, which the state machine enforces.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence

from zraft.auth.audit import denials_in, log_administration, log_compaction
from zraft.auth.connection import address_of, key_of
from zraft.messages import AccessEntry
from zraft.protocol.codec import CodecError, decode_query
from zraft.protocol.kinds import KINDS, RequestKind, Role
from zraft.protocol.permissions import MARKER, PERMISSION_DENIED, Denied, Permissions
from zraft.protocol.wire.clients import ResponseStatus
from zraft.statemachine.authorization import authorize_query

LOG_EVERY_MS = 1_000

_UNKNOWN_KEY = "the client's credentials are not in this node's access list"
FORGED_HEADER = "a request cannot carry its own permissions header"

_COMMANDS = frozenset((RequestKind.WRITE, RequestKind.COMMAND))
_WITH_HEADER = _COMMANDS | {RequestKind.READ, RequestKind.READ_IN_TERM, RequestKind.READ_HERE}
_WITHOUT_KEYS = frozenset(
    (RequestKind.STATUS, RequestKind.PING, RequestKind.ENDPOINTS, RequestKind.TERM, RequestKind.CLUSTER)
)
_ADMIN = int(Role.ADMIN)

Request = tuple[int, int, bytes]
Response = tuple[int, int, bytes]


class RejectionLog:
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
        self.restricted: dict[bytes, Permissions] = {}  # by public key
        self._changed: set[bytes] = set()  # the public keys whose prefixes the latest access list changed
        # By name, so that one client in a retry loop cannot hide the denials of the others.
        self._logs: defaultdict[str, RejectionLog] = defaultdict(lambda: RejectionLog(log))

    def set_clients(self, clients: Mapping[str, AccessEntry]) -> None:
        """Replace the access list. Call `withdraw` for each pending request afterwards."""
        headers = {key: permissions.header for key, permissions in self.restricted.items()}
        self._clients = {key.encode(): (client[0], client[1]) for key, client in clients.items()}
        # The role check keeps a reader from writing to its prefixes.
        self.restricted = {
            key.encode(): Permissions(client[0], tuple(client[2]), tuple(client[3]))
            for key, client in clients.items()
            if len(client) != 2
        }
        self._changed = {key for key, permissions in self.restricted.items() if permissions.header != headers.get(key)}

    def sort(
        self, connection: bytes, requests: Sequence[Request], now_ms: int
    ) -> tuple[tuple[Request, ...], list[Response]]:
        """Return the authorized requests, and the responses that deny the others.

        A CLUSTER request never gets a response, because it only identifies the cluster that the other requests are for.
        """
        if self._clients is None:
            waiting = [request_id for request_id, kind, _ in requests if kind != RequestKind.CLUSTER]
            return (), [(request_id, ResponseStatus.BUSY, b"") for request_id in waiting]
        key = key_of(connection)
        name, role = self._clients.get(key, ("", 0))
        permissions = self.restricted.get(key)
        allowed, refusals = [], []
        for request in requests:
            request_id, kind, body = request
            required = KINDS[kind].role if kind in KINDS else Role.ADMIN
            if role < required:
                if kind != RequestKind.CLUSTER:
                    refusals.append((request_id, int(ResponseStatus.FORBIDDEN), self._denial(name, role, kind)))
            elif body[:2] == MARKER and kind != RequestKind.CLUSTER:
                refusals.append((request_id, int(ResponseStatus.INVALID), FORGED_HEADER.encode()))
            elif permissions is None:
                allowed.append(request)
                if required == _ADMIN:
                    log_administration(name, address_of(connection), kind, body)
            elif kind in _WITH_HEADER:
                allowed.append((request_id, kind, permissions.header + body))
            elif refusal := _check_restricted(permissions, kind, body):
                refusals.append((request_id, *refusal))
            else:
                allowed.append(request)
        if refusals:
            self._logs[name].add(now_ms, address_of(connection), name or "an unknown client", refusals[0][2].decode())
        return tuple(allowed), refusals

    def role_of(self, connection: bytes) -> str | None:
        client = (self._clients or {}).get(key_of(connection))
        return Role(client[1]).word if client else None

    def audit_compaction(self, connection: bytes, revision: int) -> None:
        """Log a history compaction, which affects every application although it needs only the role write."""
        key = key_of(connection)
        if self._clients and key not in self.restricted:  # otherwise `review` logs the denial
            log_compaction(self._clients[key][0], address_of(connection), revision)

    def review(self, connection: bytes, kind: int, status: int, body: bytes, now_ms: int) -> tuple[int, bytes]:
        """Log the state machine's denials in a response, and return it, as FORBIDDEN if the whole request is denied."""
        permissions = self.restricted.get(key_of(connection))
        if permissions is None or kind not in _WITH_HEADER or PERMISSION_DENIED.encode() not in body:
            return status, body
        denials, is_whole = denials_in(status, body, kind in _COMMANDS)
        for denial in denials:
            self._logs[permissions.name].add(now_ms, address_of(connection), permissions.name, denial)
        return (int(ResponseStatus.FORBIDDEN), denials[0].encode()) if is_whole else (status, body)

    def withdraw(self, connection: bytes, kind: int) -> tuple[int, bytes] | None:
        """Return the response for a pending request that is no longer authorized, or None if it still is."""
        name, role = (self._clients or {}).get(key_of(connection), ("", 0))
        if role >= KINDS[kind].role:
            if kind in _WITHOUT_KEYS or key_of(connection) not in self._changed:
                return None
            # The client retries, and that attempt is checked against the new prefixes.
            return (ResponseStatus.UNKNOWN if KINDS[kind].has_effect else ResponseStatus.BUSY), b""
        if not KINDS[kind].has_effect:
            return ResponseStatus.FORBIDDEN, self._denial(name, role, kind)
        return ResponseStatus.UNKNOWN, b""

    def _denial(self, name: str, role: int, kind: int) -> bytes:
        if not role:
            return _UNKNOWN_KEY.encode()
        required = KINDS[kind].role if kind in KINDS else Role.ADMIN
        # The etcd gateway, including released versions, matches on "this needs the role".
        return f"this needs the role {required.word}; {name} has the role {Role(role).word}".encode()


def _check_restricted(permissions: Permissions, kind: int, body: bytes) -> tuple[int, bytes] | None:
    """Return the rejection of a request that gets no permissions header, or None if it is permitted."""
    try:
        if kind == RequestKind.WATCH:
            authorize_query(permissions, *decode_query(body))
        elif kind not in _WITHOUT_KEYS:
            raise Denied(permissions.name, f"needs unrestricted credentials for requests of kind {kind}")
    except CodecError as error:
        return int(ResponseStatus.FORBIDDEN if isinstance(error, Denied) else ResponseStatus.INVALID), str(
            error
        ).encode()
    return None
