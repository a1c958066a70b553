"""The common interface for starting, loading and stopping the stores under comparison."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path

from machine import data_directory
from workload import KEYS, Cell, Loaded

HERE = Path(__file__).resolve().parents[1]
START_SECONDS = 60.0
STOP_SECONDS = 10.0


class NotInstalled(Exception):
    """A required program is missing. The message names it and explains how to install it."""


class Peer:
    """A store that runs on loopback. The constructor raises NotInstalled if a required program is missing."""

    name = ""
    size = 3
    """The number of nodes that `start` runs. Only zraft and etcd support another one."""

    def __init__(self) -> None:
        self.keys = KEYS
        self.directory = Path()
        self.processes: list[subprocess.Popen[str]] = []

    def start(self) -> None:
        """Start an empty store and wait until it is ready. Call `stop` afterwards, even if this fails."""
        self.directory = Path(tempfile.mkdtemp(prefix=f"zraft-benchmarks-{self.name}-", dir=data_directory()))
        try:
            self.launch()
        except Exception as error:
            raise RuntimeError(f"{type(error).__name__}: {error}; {self.last_log_line()}") from error

    def last_log_line(self) -> str:
        """Return the last line of the first non-empty log."""
        for log in sorted(self.directory.glob("*.log")):
            lines = [line.strip() for line in log.read_text(errors="replace").splitlines() if line.strip()]
            if lines:
                return f"{log.name} ends with: {lines[-1][:300]}"
        return "its logs are empty"

    def launch(self) -> None:
        raise NotImplementedError

    def fill(self) -> None:
        """Write every key once."""
        if errors := self.run("fill", Cell("put", 256, 0.0, 0.0)).errors:
            raise RuntimeError(f"{self.name}: {errors} writes failed during the fill; {self.last_log_line()}")

    def load(self, cell: Cell) -> Loaded:
        return self.run(cell.operation, cell)

    def run(self, operation: str, cell: Cell) -> Loaded:
        """Run a load generator. `operation`: put, get or fill."""
        raise NotImplementedError

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def spawn(self, command: Sequence[str | Path], log: str, piped: bool = False) -> subprocess.Popen[str]:
        """Start a process in a new session, with its output appended to `log`.

        If `piped` is true, stdin and stdout are pipes, and only stderr is logged.
        """
        with open(self.directory / f"{log}.log", "ab") as file:
            process = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.PIPE if piped else subprocess.DEVNULL,
                stdout=subprocess.PIPE if piped else file,
                stderr=file,
                text=True,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    def stop(self) -> None:
        """Stop the store's processes and delete their data."""
        for process in self.processes:
            process.send_signal(signal.SIGTERM)
        for process in self.processes:
            try:
                process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.processes = []
        if self.directory != Path():  # `start` may have failed before creating it
            shutil.rmtree(self.directory, ignore_errors=True)


def need(program: str, package: str) -> str:
    """Return the path of a program. Raises NotInstalled."""
    found = shutil.which(program)
    if found is None:
        raise NotInstalled(f"{program} was not found (Debian: apt-get install {package})")
    return found


def need_module(name: str) -> None:
    """Raise NotInstalled if a Python package is missing."""
    if find_spec(name) is None:
        raise NotInstalled(f"{name} was not found (pip install -r benchmarks/requirements.txt)")


def free_ports(count: int) -> list[int]:
    """Return currently unused loopback ports."""
    sockets = [socket.socket() for _ in range(count)]
    try:
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [each.getsockname()[1] for each in sockets]
    finally:
        for each in sockets:
            each.close()


def metric(address: str, name: str) -> float:
    """Return the sum of a Prometheus metric over its labels. Raises RuntimeError if the server lacks it."""
    with urllib.request.urlopen(f"http://{address.partition('://')[2]}/metrics", timeout=30) as response:
        lines = response.read().decode().splitlines()
    values = [float(line.split()[-1]) for line in lines if line.startswith((name + " ", name + "{"))]
    if not values:
        raise RuntimeError(f"{address} has no metric {name}")
    return sum(values)


def eventually[Found](what: str, condition: Callable[[], Found]) -> Found:
    """Poll `condition` and return its first true value. Raises TimeoutError after START_SECONDS."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        try:
            value = condition()
        except OSError, ValueError, LookupError:
            value = None
        if value:
            return value
        time.sleep(0.05)
    raise TimeoutError(f"timed out after {START_SECONDS:g} s waiting until {what}")


def build(command: Sequence[str | Path], source: Path, target: Path, **environment: str) -> Path:
    """Compile a load generator if its source is newer. Raises NotInstalled with the compiler's message."""
    if not target.exists() or target.stat().st_mtime < source.stat().st_mtime:
        target.parent.mkdir(parents=True, exist_ok=True)
        done = subprocess.run(
            [str(word) for word in command], capture_output=True, text=True, env={**os.environ, **environment}
        )
        if done.returncode:
            raise NotInstalled(f"{source.name} cannot be built: {done.stderr.strip()[:300]}")
    return target
