"""The console's log contains no secret."""

import os
import socket
from urllib.parse import urlsplit

import pytest

from tests.web.console import Console


@pytest.mark.slow
def test_a_malformed_request_is_not_logged(cluster):
    console = Console(cluster.endpoints, f"--credentials={cluster.credentials or ''}")
    requests = (
        f"GET /?token={console.token} HTTP/9.x\r\n\r\n",
        f"GET /api/cluster HTTP/1.1\r\nHost: localhost\r\nAuthorization : Bearer {console.token}\r\n\r\n",
    )
    try:
        for request in requests:
            with socket.create_connection(("127.0.0.1", urlsplit(console.url).port), 30) as connection:
                connection.sendall(request.encode())
                assert b" 400 " in connection.recv(100)
    finally:
        log = console.stop()
    assert console.token not in log


@pytest.mark.slow
def test_a_malformed_body_is_not_logged(cluster):
    environment = {**os.environ, "AIOHTTP_NO_EXTENSIONS": "1"}  # this parser quotes it
    console = Console(cluster.endpoints, f"--credentials={cluster.credentials or ''}", env=environment)
    head = (
        f"POST /api/faults HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {console.token}\r\n"
        "Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
    )
    try:
        with socket.create_connection(("127.0.0.1", urlsplit(console.url).port), 30) as connection:
            connection.sendall(head.encode())
            assert b" 100 " in connection.recv(100)
            connection.sendall(b"secret-value\r\n")
            while connection.recv(4096):
                pass
    finally:
        log = console.stop()
    assert "secret-value" not in log
