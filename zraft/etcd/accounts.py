"""The identities that have a password, and their tokens.

A token is `USER.ISSUED.TTL.SIGNATURE`. The signing key is derived from the identity's secret key and its password hash.
So every gateway with the same two files accepts the token, and it ends when either of them changes.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import time
from weakref import WeakSet

from zraft.auth.passwords import PasswordHash
from zraft.net.curve import ClientSecurity


def user_field(name: str) -> str:
    """Encode a name for a token, which must be valid in an HTTP header and as a WebSocket subprotocol."""
    return os.fsencode(name).hex()


class Account:
    """An identity with one password. `transports` holds the connections that have used its tokens."""

    def __init__(self, name: str, credentials: ClientSecurity, password: PasswordHash) -> None:
        self.name = name
        self.credentials = credentials
        self.password = password
        self.transports: WeakSet[asyncio.BaseTransport] = WeakSet()
        self._key = hmac.digest(credentials.pair.secret.encode(), b"zraft-etcd token " + password.digest, "sha256")

    def issue_token(self, ttl_s: int) -> str:
        """Return a token that expires after `ttl_s`, or never if that is 0."""
        claims = f"{user_field(self.name)}.{int(time.time() * 1000)}.{ttl_s}"
        return f"{claims}.{self._sign(claims)}"

    def accepts(self, token: str, max_ttl_s: int) -> bool:
        """Check a token. The current `max_ttl_s` also applies, so that lowering it affects existing tokens."""
        claims, _, signature = token.rpartition(".")
        if not token.isascii() or not hmac.compare_digest(self._sign(claims), signature):
            return False
        _, issued_ms, ttl_s = claims.split(".")
        age_s = time.time() - int(issued_ms) / 1000
        return not (0 < int(ttl_s) <= age_s or 0 < max_ttl_s <= age_s)

    def _sign(self, claims: str) -> str:
        return hmac.digest(self._key, b"token " + claims.encode(), "sha256").hex()
