"""Gateways whose identities have passwords, and a client for each protocol."""

import asyncio
import inspect
import shutil
from contextlib import AsyncExitStack
from functools import wraps
from urllib.parse import unquote

import aiohttp
from google.protobuf.json_format import MessageToDict

from tests.unit.etcd.memory_client import MemoryClient
from tests.unit.etcd.raw_client import RawClient, until
from zraft.auth import directory
from zraft.auth.files import read_credentials, write_credentials
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.api import HTTP_PATHS
from zraft.etcd.auth.authentication import AuthPolicy
from zraft.etcd.auth.identities import CredentialsDirectory
from zraft.etcd.errors import HTTP_STATUS
from zraft.etcd.gateway import Gateway
from zraft.etcd.shares import Budget, Share
from zraft.etcd.transport.certificates import Certificates
from zraft.net.curve import new_pair

PASSWORD = "correct hörse"
OK = (0, "")
FAILED = (3, "etcdserver: authentication failed, invalid user ID or password")
NO_USER = (3, "etcdserver: user name is empty")
DENIED = (7, "etcdserver: permission denied")
NOT_ENABLED = (9, "etcdserver: authentication is not enabled")
INVALID_TOKEN = (16, "etcdserver: invalid auth token")


class Rig:
    """`app` and `other` have passwords, and `plain` has none. Each identity has its own store in `stores`."""

    def __init__(self, folder, monkeypatch):
        monkeypatch.setattr("zraft.auth.passwords.COST", {"n": 2, "r": 1, "p": 1})
        monkeypatch.setattr("zraft.etcd.gateway.RELOAD_SECONDS", 0.01)
        monkeypatch.setattr("zraft.etcd.transport.rpc.GOAWAY_SECONDS", 0)
        monkeypatch.setattr("zraft.etcd.auth.identities.SharedClient", self._new_store)
        self.folder, self.stores, self.tls = folder, {}, None
        self.exits = AsyncExitStack()
        folder.mkdir()
        for name in ("app", "other", "plain"):
            self.issue(name)
        for name in ("app", "other"):
            directory.set_password(folder, name, PASSWORD)

    def _new_store(self, endpoints, credentials):
        store = self.stores[credentials.stem] = MemoryClient()
        return store

    def issue(self, name):
        write_credentials(self.folder / f"{name}.key", name, new_pair(), new_pair().public)

    def rotate(self, name, client_name=None):
        path = self.folder / f"{name}.key"
        write_credentials(path, client_name or name, new_pair(), read_credentials(path).cluster)

    def copy(self, source, target):
        shutil.copy(self.folder / source, self.folder / target)

    async def start(self, pki=None, uses_certificates=False, **policy):
        """Start a gateway, which all further calls use."""
        self.directory = CredentialsDirectory(self.folder, [])
        self.gateway = Gateway(
            MemoryClient(),
            "127.0.0.1",
            0,
            origins=["https://allowed.test"],
            certificates=pki and Certificates(pki.certificate, pki.key, pki.ca),
            credentials=self.directory,
            policy=AuthPolicy(uses_certificates, **policy),
        )
        await self.exits.enter_async_context(self.gateway)
        self.url = f"{'https' if pki else 'http'}://127.0.0.1:{self.gateway.port}"
        self.http = await self.exits.enter_async_context(aiohttp.ClientSession())

    async def connect(self, consumes=True):
        client = RawClient(consumes)
        await asyncio.get_running_loop().create_connection(lambda: client, "127.0.0.1", self.gateway.port)
        self.exits.callback(client.transport.abort)
        return client

    async def login(self, name="app", password=PASSWORD):
        assert await self.json("auth/authenticate", pb.AuthenticateRequest(name=name, password=password)) == OK
        return self.document["token"]

    async def grpc(self, path, request=None, token="", header="token"):
        """Return the status code and message. For a stream, the first response counts as success."""
        client = await self.connect()
        stream = client.start(HTTP_PATHS.get(path, path), request or bytes(5), {header: token} if token else {})
        await until(lambda: client.bodies[stream] or b"grpc-status" in client.headers[stream])
        fields = client.headers[stream]
        return int(fields.get(b"grpc-status", 0)), unquote(fields.get(b"grpc-message", b""))

    async def json(self, path, request=None, token="", header="Authorization"):
        fields, headers = MessageToDict(request) if request else {}, {header: token} if token else {}
        async with self.http.post(
            f"{self.url}/v3/{path}", json=fields, headers=headers, ssl=self.tls or True
        ) as response:
            return await self._outcome(response)

    async def websocket(self, path, token=""):
        """Perform a handshake. A WebSocket client would not return the body of a refusal."""
        headers = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
        headers["Sec-WebSocket-Key"] = "A" * 22 + "=="
        headers |= {"Sec-WebSocket-Protocol": f"Bearer, {token}"} if token else {}
        async with self.http.get(f"{self.url}/v3/{path}", headers=headers) as response:
            return OK if response.status == 101 else await self._outcome(response)

    async def _outcome(self, response):
        self.document = await response.json()
        code = self.document.get("code", 0)
        assert response.status == HTTP_STATUS.get(code, 200)
        return code, self.document.get("message", "")

    async def get(self, path):
        async with self.http.get(self.url + path, ssl=self.tls or True) as response:
            return response.status

    async def served_as(self, token=""):
        """Return the identities whose store a write reaches."""
        before = {name: store.machine.revision for name, store in self.stores.items()}
        assert await self.json("kv/put", pb.PutRequest(key=b"k"), token) == OK
        return [name for name, store in self.stores.items() if store.machine.revision != before[name]]


def in_use(usage):
    """Return the budgets of a gateway, and the shares of its identities, that are not at zero."""
    budgets = [*vars(usage).values(), usage.connections.busy, usage.short_lists.budget, usage.long_lists.budget]
    found = [(each.unit, each.total) for each in budgets if isinstance(each, Budget) and each.total]
    for name, load in usage._loads.items():
        shares = [*vars(load).values(), *load._streams]
        shares += [load.short_lists.share, load.long_lists.share]
        found += [(name, each.used) for each in shares if isinstance(each, Share) and each.used]
        found += [(name, calls) for calls in load._calls_by_connection if calls]
    return found


def with_rig(test):
    """Run an async test with a `Rig` as its first argument. It must leak no resource and log no traceback."""
    parameters = list(inspect.signature(test).parameters)[1:]

    async def scenario(rig, arguments):
        async with rig.exits:
            await test(rig, **arguments)
        await until(lambda: not in_use(rig.gateway.load))

    @wraps(test)
    def run(**fixtures):
        rig = Rig(fixtures["tmp_path"] / "identities", fixtures["monkeypatch"])
        asyncio.run(scenario(rig, {name: fixtures[name] for name in parameters}))
        assert not [record for record in fixtures["caplog"].records if record.exc_info]

    names = dict.fromkeys([*parameters, "tmp_path", "monkeypatch", "caplog"])
    run.__signature__ = inspect.Signature([inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY) for name in names])
    return run
