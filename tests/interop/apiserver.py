"""Runs kube-apiserver on loopback, and sends requests to it."""

import json
import secrets
import ssl
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

from zraft.local.cluster import eventually
from zraft.local.ports import HOST, PortReservation


class ApiServer:
    """A client with administrator rights."""

    def __init__(self, port: int, certificate: Path) -> None:
        self.token = secrets.token_hex()
        self._port = port
        self._tls = ssl.create_default_context(cafile=certificate)

    @contextmanager
    def open(self, method: str, path: str, body: object = None) -> Iterator[HTTPResponse]:
        """Send a request. Like client-go, wait while the server responds that a watch cache is still loading."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        while True:
            with closing(HTTPSConnection(HOST, self._port, timeout=60, context=self._tls)) as connection:
                connection.request(method, path, None if body is None else json.dumps(body), headers)
                with connection.getresponse() as response:
                    if response.status != HTTPStatus.TOO_MANY_REQUESTS:
                        yield response
                        return
            time.sleep(0.5)

    def request(self, method: str, path: str, body: object = None) -> Any:
        with self.open(method, path, body) as response:
            assert response.status in (HTTPStatus.OK, HTTPStatus.CREATED), response.read()
            return json.load(response)

    def status(self, method: str, path: str, body: object = None) -> int | None:
        """Return the status code of the response, or None if the server is not listening yet."""
        try:
            with self.open(method, path, body) as response:
                return response.status
        except ConnectionRefusedError:
            return None


@contextmanager
def running_apiserver(folder: Path, etcd_urls: Sequence[str], *flags: str) -> Iterator[ApiServer]:
    """Start an API server and wait until it is ready. Its credentials and its log are kept in `folder`."""
    self_signed = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:{HOST}"
    command = ["openssl", *self_signed.split(), "-keyout", "key.pem", "-out", "certificate.pem"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)
    with closing(PortReservation()) as ports, open(folder / "apiserver.log", "ab") as log:
        port = ports.take()
        server = ApiServer(port, folder / "certificate.pem")
        (folder / "users.csv").write_text(f"{server.token},test,test,system:masters\n")
        options = {
            "etcd-servers": ",".join(etcd_urls),
            "bind-address": HOST,
            "secure-port": port,
            "advertise-address": HOST,
            "endpoint-reconciler-type": "none",  # the others reject a loopback address
            "tls-cert-file": "certificate.pem",
            "tls-private-key-file": "key.pem",
            "token-auth-file": "users.csv",
            "service-account-issuer": f"https://{HOST}",
            "service-account-key-file": "key.pem",
            "service-account-signing-key-file": "key.pem",
        }
        command = ["kube-apiserver", *(f"--{name}={value}" for name, value in options.items()), *flags]
        with subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as process:

            def is_ready() -> bool:
                assert process.poll() is None, f"kube-apiserver exited; see {log.name}"
                return server.status("GET", "/readyz") == server.status("GET", "/api/v1/namespaces/default") == 200

            try:
                eventually(f"kube-apiserver is ready (see {log.name})", is_ready, 180)
                yield server
            finally:
                process.kill()
