"""Maps the common names of client certificates to zraft credentials.

Each identity has its own client and its own `Api`, so the nodes check every request, and no watch or cache is shared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from zraft import AsyncClient
from zraft.auth.files import CLUSTER_FILE, KEY_SUFFIX, read_credentials
from zraft.errors import ConfigError, ZraftError
from zraft.etcd.api import Api
from zraft.etcd.errors import permission_denied
from zraft.etcd.load import Connections
from zraft.etcd.tls import RefusalLog
from zraft.net.curve import ClientSecurity


class CredentialsDirectory:
    """`clients` has a client for each file `NAME.key`, which connects on first use. Raises `ConfigError`."""

    def __init__(self, path: Path, endpoints: Sequence[str]) -> None:
        self.path = path
        self.clients: dict[str, AsyncClient] = {}
        self._endpoints = endpoints
        self._loaded: dict[str, ClientSecurity] = {}
        if problems := self.reload():
            raise ConfigError(problems[0])

    def reload(self) -> list[str]:
        """Apply changed files and return any problems. An unreadable or partly written file changes nothing."""
        problems = []
        try:
            files = {path.stem: path for path in self.path.iterdir() if _is_identity(path)}
        except OSError as error:
            problems.append(f"--credentials-dir: cannot read {self.path}: {error.strerror}")
            if not isinstance(error, FileNotFoundError):
                return problems
            files = {}
        for name in self.clients.keys() - files.keys():
            del self.clients[name], self._loaded[name]
        for name, path in files.items():
            try:
                if (credentials := read_credentials(path)) != self._loaded.get(name):
                    self.clients[name] = AsyncClient(self._endpoints, credentials=path)
                    self._loaded[name] = credentials
            except (ZraftError, OSError) as error:  # an exception would end all further reloads
                problem = str(error) if isinstance(error, ZraftError) else f"{path}: {error.strerror}"
                if name in self.clients:
                    problem += "; the identity keeps its access until the file is replaced or removed"
                problems.append(problem)
        return problems


def _is_identity(path: Path) -> bool:
    """Allow any common name, such as `system:apiserver`. Hidden entries belong to editors and Kubernetes volumes."""
    return path.suffix == KEY_SUFFIX and path.name != CLUSTER_FILE and not path.name.startswith(".") and path.is_file()


class Identities:
    """The identities in use."""

    def __init__(
        self, directory: CredentialsDirectory, new_api: Callable[[AsyncClient], Api], connections: Connections
    ) -> None:
        self._directory = directory
        self._new_api = new_api
        self._connections = connections
        self._active: dict[str, tuple[AsyncClient, Api]] = {}
        self._retired: list[AsyncClient] = []
        self._refusals = RefusalLog()

    def api_of(self, transport: asyncio.BaseTransport) -> Api:
        """Return the API of a connection's identity. Raises `EtcdError` if it has none."""
        name = transport.get_extra_info("common_name")
        if name not in self._active:
            if (client := self._directory.clients.get(name)) is None:
                self._refusals.add(transport, f"{self._directory.path} has no credentials for the common name {name!r}")
                raise permission_denied()
            self._active[name] = client, self._new_api(client)
        return self._active[name][1]

    async def reload(self) -> list[str]:
        """Disconnect the identities whose file was removed or replaced, and return any problems."""
        await self._close_retired()  # one reload later, so that canceled lock waiters could delete their keys
        problems = self._directory.reload()
        for name, (client, _) in list(self._active.items()):
            if self._directory.clients.get(name) is not client:
                self._retire(name)
        return problems

    async def close(self) -> None:
        self._retired += [client for client, _ in self._active.values()]
        await self._close_retired()

    def _retire(self, name: str) -> None:
        self._retired.append(self._active.pop(name)[0])
        for transport in list(self._connections.open):
            if transport.get_extra_info("common_name") == name:
                transport.abort()

    async def _close_retired(self) -> None:
        retired, self._retired = self._retired, []
        await asyncio.gather(*(client.close() for client in retired))
