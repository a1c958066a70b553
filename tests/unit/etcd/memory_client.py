"""An `AsyncClient` backed by an in-process state machine instead of the network."""

import asyncio
import functools
import inspect
import time
from contextlib import AsyncExitStack
from types import SimpleNamespace

from tests.unit.client.machine_session import MachineSession
from zraft import AsyncClient
from zraft.client.core.calls.call import Call
from zraft.client.core.reads.responders import Responders
from zraft.client.core.request_types import Request, rejection
from zraft.client.core.watches.streams import Streams
from zraft.client.io.event_loop import _Run
from zraft.client.operations import At, Survey
from zraft.errors import QuotaExceeded, Unavailable, ZraftError
from zraft.etcd.api import HTTP_PATHS, Api
from zraft.etcd.maintenance import MemberDirectory
from zraft.etcd.store import GatewayStore
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import Reason, reason_of
from zraft.protocol.wire.clients import TermReport, pack_term_report

TERM, CLUSTER_ID = 3, "00000000000000ff"
MEMBERS = [
    {"id": name, "client": f"tcp://10.0.0.{n}:7101", "peer": f"tcp://10.0.0.{n}:7201", "role": "voter"}
    for n, name in enumerate(("n1", "n2", "n3"), start=1)
]


def now_ms():
    return int(time.time() * 1000)


class MemoryClient(AsyncClient):
    def __init__(self):
        super().__init__(["tcp://127.0.0.1:1"])
        self.session = MachineSession(now_ms)
        self.machine = self.session.machine
        self.report = {}  # overrides fields of the node's status
        self.responders = Responders()
        self.frontend_id = 1
        self.streams = Streams(self.submit, self.cancel, SimpleNamespace(watch_error=lambda origin: None))

    async def _execute(self, step, *_):
        await asyncio.sleep(0)
        if isinstance(step, Survey):
            return [
                {
                    "node": "n1",
                    "endpoint": MEMBERS[0]["client"],
                    "role": "leader",
                    "leader": "n1",
                    "term": TERM,
                    "cluster_id": CLUSTER_ID,
                    "commit_index": 9,
                    "last_applied": 9,
                    "revision": self.machine.revision,
                    "members": MEMBERS,
                    **self.report,
                }
            ]
        assert isinstance(step, Request) and not isinstance(step, At)
        if step.kind is RequestKind.STATUS:
            return (await self.status())[0]
        node = self.responders.of(self.frontend_id)
        node.mark = self.responders.mark
        if step.kind is RequestKind.TERM:
            node.term = self.report.get("term", TERM)
            cluster_id = int(self.report.get("cluster_id", CLUSTER_ID), 16) or 1
            return step.convert((0, pack_term_report(TermReport(cluster_id, 1, node.term))))
        if step.kind in (RequestKind.WRITE, RequestKind.COMMAND):
            result = self.session.write(step)
        else:
            assert step.kind in (RequestKind.READ, RequestKind.READ_HERE) or step.kind.is_watch
            result = self.session.read(step)
        if result[0] == 0:
            return step.convert(result)
        error = rejection(step, *result[:2])
        # The real client chooses this class in its core, which is bypassed here.
        try:
            raise QuotaExceeded(str(error)) if reason_of(error) is Reason.QUOTA_EXCEEDED else error
        finally:
            del error  # the real client leaves no reference cycle either

    def _running(self, loop):
        """Stand in for the runner and the core that watches and direct calls use."""

        def start(steps, seconds, on_done):
            return _Run(self, steps, seconds, on_done).cancel

        return SimpleNamespace(
            loop=loop,
            works=lambda: True,
            act=lambda action: action(self),
            _core=self,
            start=start,
            subscribe=self.streams.add,
        )

    def submit(self, request, deadline, on_done):
        """Respond to a watch when it has changes or lags, and to anything else immediately."""
        call = Call(request, deadline, on_done, False)

        async def respond():
            while not call.done:
                batch = error = None
                try:
                    batch = await self._execute(request)
                except ZraftError as raised:
                    error = raised
                is_due = error or not request.kind.is_watch or batch.changes or batch.revision < self.machine.revision
                if is_due and not call.done:
                    call.done = True
                    return on_done(batch, error)
                await asyncio.sleep(0.02)
                self.machine.skip(self.machine.last_applied + 1, now_ms())  # lets leases expire

        asyncio.ensure_future(respond())
        return call

    def cancel(self, call):
        call.done = True


def api_of(client):
    """Return the etcd API backed by `client`."""
    store = GatewayStore(client)
    api = Api(store, MemberDirectory(store, 1, {}))
    api.exits = AsyncExitStack()
    return api


def call(api, path, needs_leader=False, **fields):
    """Start the unary method with this JSON path, and return its task."""
    method = api.methods[HTTP_PATHS[path]]
    return asyncio.create_task(method.handler(method.request(**fields), needs_leader))


def intercept(client, kind, respond):
    """Let `respond` handle the requests of one kind."""
    execute = client._execute
    client._execute = lambda step, *_: (respond if getattr(step, "kind", None) is kind else execute)(step)


async def time_out(*args, **options):
    raise Unavailable("timed out")


def with_api(test):
    """Run an async test, with a new `MemoryClient` and its API as the first two arguments.

    `api.exits` ends what the test has started on purpose. Any task that remains after that fails the test.
    """

    async def scenario(fixtures):
        client = MemoryClient()
        api = api_of(client)
        await asyncio.wait_for(test(client, api, **fixtures), 30)
        await api.exits.aclose()  # not after a failure, which an error of the cleanup would hide
        api.close()

    @functools.wraps(test)
    def run(**fixtures):
        asyncio.run(scenario(fixtures))

    run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[2:])
    return run
