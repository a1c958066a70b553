"""Forks the nodes of test clusters from a process that has already imported zraft.

Imports take most of the CPU time of a short cluster test. A start with another command or import path runs the real
program. There are three fork servers for each version, so that the hash seed differs between the nodes of a cluster,
and changes with a restart, as it does in production.

The runbooks run the real program, and so do all tests marked `unforked`, `exclusive` or `long`. A test needs `unforked`
if it depends on a node's real command line, memory use or network namespace. `zraft-chaos kill-node`, `pause` and
`damage` find a node by its command line.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock
from weakref import WeakKeyDictionary

from zraft.local.node import Node
from zraft.local.process import ChildProcess, NodeProcess

MAX_SERVERS = 9
"""Enough for three nodes of three versions. Each server needs about 35 MB."""

_servers = {}
"""By working directory and number, the most recently used last."""
_starts = WeakKeyDictionary()
_lock = threading.Lock()


class ForkedProcess:
    """The part of `subprocess.Popen` that a `Node` uses."""

    def __init__(self, reports):
        self._reports = reports
        self._lock = threading.Lock()
        self.returncode = None
        line = reports.readline()
        assert line, "the fork server has exited: see its standard error"
        self.pid = int(line)
        os.set_blocking(reports.fileno(), False)

    def poll(self):
        with self._lock:
            if self.returncode is None and (line := self._reports.read(16)) is not None:
                self.returncode = int(line)
                self._reports.close()
        return self.returncode

    def wait(self, timeout):
        deadline = time.monotonic() + timeout
        while self.poll() is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(f"node {self.pid}", timeout)
            time.sleep(0.005)
        return self.returncode

    def send_signal(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)


class ForkServer:
    """A process that runs `fork_server.py`."""

    def __init__(self):
        self._socket, theirs = socket.socketpair()
        command = [sys.executable, Path(__file__).with_name("fork_server.py")]
        environment = {**os.environ, "PYTHONPATH": os.getcwd()}  # `python -m` would import the zraft in this directory
        with theirs:
            streams = {"stdin": theirs, "stdout": subprocess.DEVNULL}
            self._process = subprocess.Popen(command, env=environment, start_new_session=True, **streams)

    def fork(self, config_path, log):
        request = json.dumps([[str(config_path)], dict(os.environ)]).encode() + b"\n"
        reports, theirs = os.pipe()
        try:
            socket.send_fds(self._socket, [request[:1]], [log.fileno(), theirs])
            self._socket.sendall(request[1:])
        finally:
            os.close(theirs)
        return ForkedProcess(open(reports, "rb", buffering=0))

    def close(self):
        """Stop the server. Its nodes keep running."""
        self._socket.close()
        self._process.kill()
        self._process.wait()


def _can_fork(node):
    has_usual_imports = os.environ.get("PYTHONPATH", os.getcwd()) == os.getcwd() and os.path.exists("zraft/cli/node.py")
    return isinstance(node, Node) and has_usual_imports and node.command() == NodeProcess.command(node)


def _start(node):
    if not _can_fork(node):
        ChildProcess.start(node)
        return
    with _lock, open(node.log_path, "ab") as log:
        _starts[node] = _starts.get(node, 0) + 1
        key = os.getcwd(), (ord(node.name[-1]) + _starts[node]) % 3
        server = _servers[key] = _servers.pop(key, None) or ForkServer()
        if len(_servers) > MAX_SERVERS:
            _servers.pop(next(iter(_servers))).close()
        node._log_start = log.tell()
        node._process = server.fork(node.config_path, log)


@contextmanager
def forking_nodes():
    """Fork the nodes that start in this block."""
    with mock.patch.object(NodeProcess, "start", _start):
        yield


def close_servers():
    while _servers:
        _servers.popitem()[1].close()
