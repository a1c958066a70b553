"""Programs such as `systemctl` that are implemented by a function in the test process, which owns the nodes.

Run as a script, this file is the program: it passes its arguments and standard streams to that function. As with the
real programs, a request completes even if the program is killed.
"""

import json
import os
import socket
import sys


def install(directory, name, script):
    """Create an executable shell script."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / name).write_text(f"#!/usr/bin/env bash\n{script}\n")
    (directory / name).chmod(0o755)


class Failed(Exception):
    """The real program would print this message and exit with status 1."""


class StandIn:
    """Serves the program `name` in `directory` with `handler(arguments, streams)`, which may return an exit status."""

    def __init__(self, directory, name, handler):
        from concurrent.futures import ThreadPoolExecutor  # the script must start quickly

        self._handler = handler
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind("")  # the kernel chooses an abstract name
        self._listener.listen()
        address = self._listener.getsockname()[1:].decode()
        install(directory, name, f'exec "{sys.executable}" -IS "{__file__}" {address} "$@"')
        self._threads = ThreadPoolExecutor(8)
        self._calls = []
        self._threads.submit(self._accept)

    def wait_until_idle(self):
        """Wait for the requests in progress, and raise the exception of any that the handler does not support."""
        for call in self._calls:
            call.result()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads.shutdown()
        self._listener.close()

    def _accept(self):
        while True:  # until `close` makes `accept` raise
            self._calls.append(self._threads.submit(self._serve, self._listener.accept()[0]))

    def _serve(self, connection):
        request, streams, *_ = socket.recv_fds(connection, 65536, 3)
        try:
            try:
                status = (self._handler(json.loads(request), streams) if request else 0) or 0
            except Failed as error:
                os.write(streams[2], f"{error}\n".encode())
                status = 1
            connection.send(bytes([status % 256]))
        except BrokenPipeError:
            pass  # the program was interrupted
        finally:
            connection.close()
            for stream in streams:
                os.close(stream)


if __name__ == "__main__":
    with socket.socket(socket.AF_UNIX) as server:
        server.connect(f"\0{sys.argv[1]}")
        socket.send_fds(server, [json.dumps(sys.argv[2:]).encode()], [0, 1, 2])
        sys.exit((server.recv(1) or b"\xff")[0])
