"""Stand-ins for the servers that a mistyped address may lead to."""

import socket
import struct
import threading
from contextlib import suppress

GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"NULL".ljust(52, b"\0")  # of version 3.0, which has no heartbeats
PAGE = b"<p>Your request could not be understood.</p>\n" * 3000
SETTINGS_AND_GOAWAY = bytes.fromhex("000006040000000000 000300000064 000008070000000000 0000000000000001")
TLS_ALERT = bytes.fromhex("15 0303 0002 0246")


def ready(kind):
    """Return the command that ends a ZMTP handshake without authentication."""
    command = b"\x05READY\x0bSocket-Type" + struct.pack(">I", len(kind)) + kind
    return bytes([4, len(command)]) + command


def _drain(connection):
    while connection.recv(65536):
        pass


def http_1(connection):
    connection.recv(65536)
    connection.sendall(b"HTTP/1.1 400 Bad Request\r\nContent-Length: %d\r\n\r\n%s" % (len(PAGE), PAGE))


def http_2(connection):
    connection.sendall(SETTINGS_AND_GOAWAY)
    connection.recv(65536)


def tls(connection):
    connection.recv(65536)
    connection.sendall(TLS_ALERT)


def banner(connection):
    connection.sendall(b"SSH-2.0-StandIn_1.0\r\n")
    _drain(connection)


def lines(connection):
    connection.sendall(b"220 ready\r\n")
    while connection.recv(65536):
        connection.sendall(b"500 that command is not recognized, so try another one, or ask for HELP\r\n" * 8)


def echo(connection):
    while data := connection.recv(65536):
        connection.sendall(data)


OTHER_SERVERS = {
    "HTTP/1": http_1,
    "HTTP/2": http_2,
    "TLS": tls,
    "banner": banner,
    "lines": lines,
    "echo": echo,
    "silence": _drain,
}


class OtherServer:
    """Calls `serve` in a thread for each connection to a loopback port, until it is closed.

    Attributes:
        accepted: The number of connections so far.
        most_open: The highest number of connections that were open together.
    """

    def __init__(self, serve, port=0):
        self._serve = serve
        self._listener = socket.create_server(("127.0.0.1", port))
        self.port = self._listener.getsockname()[1]
        self.endpoint = f"tcp://127.0.0.1:{self.port}"
        self.accepted = self.most_open = 0
        self.open = set()
        self._is_closed = False
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.close()

    def close(self):
        if self._is_closed:
            return
        self._is_closed = True
        socket.create_connection(("127.0.0.1", self.port)).close()  # wakes the thread
        self._thread.join()
        self._listener.close()
        for connection in list(self.open):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        while not self._is_closed:
            with suppress(ConnectionError):
                connection, _ = self._listener.accept()
                self.open.add(connection)
                self.accepted, self.most_open = self.accepted + 1, max(self.most_open, len(self.open))
                threading.Thread(target=self._run, args=(connection,), daemon=True).start()

    def _run(self, connection):
        with connection, suppress(OSError):
            self._serve(connection)
        self.open.discard(connection)
