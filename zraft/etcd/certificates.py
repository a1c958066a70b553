"""Loads, validates and reloads the gateway's certificate, private key and trusted CAs."""

from __future__ import annotations

import ssl
from datetime import datetime, timezone
from pathlib import Path

from cryptography import x509

from zraft.errors import ConfigError
from zraft.etcd.tls import reason_of

ALPN = ("http/1.1", "h2")
"""In order of preference. JSON is served only over HTTP/1.1, and its clients offer both. gRPC clients offer only h2."""


class Certificates:
    """`context` is for new connections. With `ca`, it requires a client certificate. Raises `ConfigError`."""

    context: ssl.SSLContext

    def __init__(self, certificate: Path, key: Path, ca: Path | None = None) -> None:
        self._certificate, self._key, self._ca = certificate, key, ca
        self._loaded: list[bytes] = []
        self._load()

    def reload(self) -> list[str]:
        """Apply changed files and return any problems. A renewal in progress leaves `context` as it is."""
        try:
            self._load()
        except ConfigError as error:
            return [f"{error}; still using the TLS files that were loaded last"]
        return []

    def _load(self) -> None:
        # Comparing contents detects every kind of replacement, including Kubernetes' swaps of a symlink.
        contents = [_read("--cert-file", self._certificate), _read("--key-file", self._key)]
        _check_dates(self._certificate, _parse(self._certificate, contents[0])[:1])
        if self._ca is not None:
            contents.append(_read("--trusted-ca-file", self._ca))
            _check_dates(self._ca, _parse(self._ca, contents[-1]))
        if contents != self._loaded:
            self.context, self._loaded = self._new_context(), contents

    def _new_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.set_alpn_protocols(ALPN)
        try:
            context.load_cert_chain(self._certificate, self._key, self._refuse_password)
        except OSError as error:
            raise ConfigError(
                f"{self._key}: expected the PEM private key of {self._certificate}: {reason_of(error)}"
            ) from None
        if self._ca is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in etcd, an intermediate CA can be trusted alone
            try:
                context.load_verify_locations(self._ca)
            except OSError as error:
                raise ConfigError(f"{self._ca}: expected PEM certificates: {reason_of(error)}") from None
        return context

    def _refuse_password(self) -> str:
        """Keep OpenSSL from prompting on the terminal."""
        raise ConfigError(f"{self._key}: the private key is encrypted; decrypt it with `openssl pkey`")


def _read(option: str, path: Path) -> bytes:
    if "-----BEGIN" in str(path):  # the error below would print a private key
        raise ConfigError(f"{option}: expected the path of a file, not its content")
    try:
        return path.read_bytes()
    except OSError as error:
        raise ConfigError(f"{option}: cannot read {path}: {error.strerror}") from None


def _parse(path: Path, content: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(content)
    except (ValueError, x509.InvalidVersion):
        raise ConfigError(f"{path}: expected PEM certificates") from None


def _check_dates(path: Path, certificates: list[x509.Certificate]) -> None:
    """Require one valid certificate. A CA bundle may also hold expired ones."""
    now = datetime.now(timezone.utc)
    periods = [(each.not_valid_before_utc, each.not_valid_after_utc) for each in certificates]
    if any(start <= now <= end for start, end in periods):
        return
    start, end = max(periods)
    if end < now:
        raise ConfigError(f"{path}: the certificate expired on {end:%Y-%m-%d %H:%M} UTC; renew it")
    raise ConfigError(f"{path}: the certificate is not valid before {start:%Y-%m-%d %H:%M} UTC; check the clock")
