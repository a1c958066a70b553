"""Certificates for the tests of TLS."""

import ssl
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any

import trustme

EXPIRED = {"not_after": datetime(2020, 1, 1)}


class Pki:
    """A CA and a server certificate for 127.0.0.1. `options` enable mutual TLS on zraft-etcd."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self._authority = trustme.CA()
        self._serials = count()
        self.ca = folder / "ca.pem"
        self._authority.cert_pem.write_to_path(self.ca)
        self.certificate, self.key = self.issue("gateway")
        self.key.chmod(0o600)
        files = {"cert": self.certificate, "key": self.key, "trusted-ca": self.ca}
        self.options = ["--client-cert-auth", *(f"--{name}-file={path}" for name, path in files.items())]

    def issue(self, common_name: str | None, **dates: Any) -> tuple[Path, Path]:
        """Return the files of a new certificate and its key."""
        issued, serial = self._authority.issue_cert("127.0.0.1", common_name=common_name, **dates), next(self._serials)
        certificate, key = self.folder / f"{serial}.pem", self.folder / f"{serial}-key.pem"
        issued.cert_chain_pems[0].write_to_path(certificate)
        issued.private_key_pem.write_to_path(key)
        return certificate, key

    def context(self, pair: tuple[Path, Path] | None) -> ssl.SSLContext:
        """Return a client context that trusts this CA. Like curl, it prefers HTTP/2."""
        context = ssl.create_default_context(cafile=self.ca)
        context.set_alpn_protocols(["h2", "http/1.1"])
        if pair:
            context.load_cert_chain(*pair)
        return context
