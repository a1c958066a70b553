"""The key with which a client connects."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import zmq

from zraft.auth import KEY_VARIABLE
from zraft.errors import ConfigError


class KeyFile:
    """A file with a client's key. It is read for each new connection, so that a program whose key is replaced needs no
    restart.

    `security`: what the file held when it could be read last. Raises ConfigError if that was never.
    """

    def __init__(self, path: str) -> None:
        from zraft.auth.files import read_client_key, warn_if_open  # not loaded above: most programs have no key

        self.path = os.path.abspath(os.path.expanduser(path))
        self._read = partial(read_client_key, Path(self.path))
        self.security = self._read()
        warn_if_open(Path(self.path))

    def apply(self, socket: zmq.Socket[Any]) -> None:
        """See `options.Security`."""
        with suppress(ConfigError):
            self.security = self._read()
        self.security.apply(socket)


def find_key(path: str | os.PathLike[str] | None) -> KeyFile | None:
    """The key at `path`; None: the one that ``ZRAFT_KEY`` names, if it is set; "": none. Raises ConfigError."""
    given = os.fspath(os.environ.get(KEY_VARIABLE, "") if path is None else path)
    return KeyFile(given) if given else None
