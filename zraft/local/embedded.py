"""`start_node`: runs a node as a child process of an application. The child's side is `zraft.node.child`."""

from __future__ import annotations

import json
import os
import selectors
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from os import PathLike
from typing import IO, Any

from zraft.config import Config, load_config, parse_config
from zraft.config.settings import LOG_LEVELS
from zraft.errors import ConfigError, ZraftError
from zraft.local.interpreter import python_command, python_environment
from zraft.platforms import IS_UNIX, require_unix

if IS_UNIX:
    import fcntl

STOP_SECONDS = 10.0


class EmbeddedNode:
    """A node from `start_node`. As a context manager, it stops the node at the end of the block."""

    def __init__(self, config: Config, process: subprocess.Popen[bytes]) -> None:
        self._config = config
        self._process = process
        self._owner = os.getpid()

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all nodes in the `cluster` setting, to pass to `Client`."""
        return [addresses.client for addresses in self._config.cluster.values()]

    @property
    def pid(self) -> int:
        """The node's process ID."""
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether the node is running. A forked worker sees an exit only after the owning process has seen it."""
        if os.getpid() == self._owner:
            return self._process.poll() is None
        try:
            os.kill(self.pid, 0)
        except OSError:
            return False
        return True

    def stop(self) -> None:
        """Transfer leadership and stop the node, or kill it after 10 seconds. Does nothing in a forked worker."""
        if os.getpid() != self._owner:
            return
        try:
            self._process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(STOP_SECONDS)
        finally:
            self._process.kill()
            self._process.wait()

    def __enter__(self) -> EmbeddedNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def start_node(config: str | PathLike[str] | Mapping[str, object], *, log_level: str = "warning") -> EmbeddedNode:
    """Run a node as a child process that exits with this process, even after SIGKILL.

        with zraft.start_node("n1.yaml") as node, zraft.Client(node.endpoints) as client:
            client.set("k", "v")

    Args:
        config: The path of a configuration file, or a dictionary with the same settings. Relative paths in a
            dictionary are resolved against the working directory.
        log_level: The minimum level that the node logs to stderr: `debug`, `info`, `warning` or `error`.

    Returns:
        The node, once it has bound its ports and loaded its data. The cluster may not have a quorum yet.

    Raises:
        ConfigError: The configuration is invalid.
        ZraftError: The node failed to start, for example because a port or its data directory is in use, or
            because this is Windows.
    """
    require_unix("start_node")
    if log_level not in LOG_LEVELS:
        raise ConfigError(f"log_level: expected one of {', '.join(LOG_LEVELS)}, got {log_level!r}")
    source = _plain(config)
    if not isinstance(source, str | dict):
        raise ConfigError(f"config: expected a path or a dictionary, got {type(config).__name__}")
    settings = parse_config(source) if isinstance(source, dict) else load_config(source)
    read_end, write_end = map(_above_standard_streams, os.pipe())
    with open(read_end, "rb") as reports, open(write_end, "wb"):
        plan = {"config": source, "log_level": log_level, "parent": os.getpid(), "pipe": write_end}
        process = subprocess.Popen(
            python_command("zraft.node.child", json.dumps(plan)),
            env=python_environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=None if _has_stderr() else subprocess.DEVNULL,
            pass_fds=[write_end],
            start_new_session=True,  # after Ctrl-C, the application still needs its node to clean up
        )
        node = EmbeddedNode(settings, process)
        try:
            _wait_until_started(settings.node, process, reports)
        except BaseException:
            node.stop()
            raise
    return node


def _has_stderr() -> bool:
    try:
        return os.get_inheritable(2)
    except OSError:
        return False


def _above_standard_streams(descriptor: int) -> int:
    """Move a descriptor above 2. A daemon may have closed its standard streams, and the child's would replace it."""
    try:
        return fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, 3)
    finally:
        os.close(descriptor)


def _wait_until_started(name: str, process: subprocess.Popen[bytes], reports: IO[bytes]) -> None:
    # End of file cannot signal an exit, because another thread may fork while the pipe is open.
    status = None
    with selectors.DefaultSelector() as selector:
        selector.register(reports, selectors.EVENT_READ)
        while not selector.select(0.1):
            if status is not None:
                raise ZraftError(f"{name} exited with status {status} during startup: see its log on stderr")
            status = process.poll()
    report = json.loads(reports.readline())
    if "error" in report:
        raise (ConfigError if report["is_config_error"] else ZraftError)(report["error"])


def _plain(value: object) -> Any:
    """Convert paths, tuples and mappings to the types of a parsed YAML file."""
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return os.fspath(value) if isinstance(value, PathLike) else value
