"""The web console of a local cluster, as a child process."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

from zraft.local.gateway_ports import is_free
from zraft.local.ports import HOST
from zraft.local.process import RUN_NODE, ChildProcess


class ConsoleProcess(ChildProcess):
    """A zraft-web process on `port` or, if that is in use, on a free port. `url` is empty if it failed to start."""

    pipes_stdout = True  # keeps the token out of the log, which other users may be able to read

    def __init__(self, endpoints: Sequence[str], port: int, directory: Path) -> None:
        super().__init__("zraft-web", directory / "zraft-web.log")
        self._endpoints = endpoints
        self._port = port
        self.url = ""

    def command(self) -> list[str]:
        program = RUN_NODE.replace("zraft.cli.node", "zraft.cli.web")
        listen = f"http://{HOST}:{self._port if is_free(self._port) else 0}"
        return [sys.executable, "-c", program, "zraft-web", "-e", ",".join(self._endpoints), "--listen", listen]

    def start(self) -> None:
        """Start the process, and wait until it prints its address or exits."""
        super().start()
        assert self._process is not None and self._process.stdout is not None
        with self._process.stdout as output:
            self.url = output.readline().decode().strip()
