"""Random request sequences get the same responses and events from the gateway as from a real etcd."""

import asyncio
import random
import shutil
import subprocess
from collections import Counter, defaultdict
from contextlib import asynccontextmanager, contextmanager
from urllib.parse import urlsplit

import pytest
from grpclib.client import Channel, StreamStreamMethod

from tests.interop.etcd_probe import Probe
from zraft.etcd.rpc_pb2 import ResponseHeader, WatchRequest, WatchResponse
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation

pytestmark = [
    pytest.mark.slow,
    pytest.mark.thorough,
    pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd"),
]

KEYS = (b"a", b"ab", b"b", b"c", b"d")
ENDS = (None, None, b"\0", b"a", b"ac", b"b", b"c", b"e")
VALUES = (b"", b"1", b"2", b"10")
LEASES = (0, 0, 0, 0, 1, 2, -3, 99)  # the last one is never granted
REVISIONS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


class RequestGenerator:
    """Generates random requests. `revision` and `compacted` track the store."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.revision = 1
        self.compacted = 0

    def maybe(self, chance, **fields):
        return fields if self.random.random() < chance else {}

    def recent(self, back):
        return max(0, self.revision - self.random.randrange(-1, back))

    def keys(self, ends=ENDS):
        end = self.random.choice(ends)
        return {"key": self.random.choice(KEYS if end is None else (b"\0", *KEYS)), "range_end": end}

    def put(self):
        value = {"value": self.random.choice(VALUES)} if self.random.random() < 0.9 else {"ignore_value": True}
        lease = {"lease": self.random.choice(LEASES)} if self.random.random() < 0.9 else {"ignore_lease": True}
        return {"key": self.random.choice(KEYS), **value, **lease, **self.maybe(0.4, prev_kv=True)}

    def range(self):
        fields = {**self.keys(), **self.maybe(0.1, keys_only=True), **self.maybe(0.1, count_only=True)}
        fields |= self.maybe(0.5, revision=self.recent(20)) | self.maybe(0.4, limit=self.random.randrange(-1, 4))
        # Without an order, etcd sorts only as many keys as the limit allows, and one more.
        order, target = self.random.choice(("ASCEND", "DESCEND")), self.random.choice(("KEY", "VERSION", "MOD"))
        fields |= self.maybe(0.4, sort_order=order, sort_target="KEY" if target == "VERSION" else target)
        for name in REVISIONS:
            fields |= self.maybe(0.06, **{name: self.recent(20)})
        return fields

    def compare(self):
        field, draw = self.random.choice(
            [
                ("value", lambda: self.random.choice(VALUES)),
                ("lease", lambda: self.random.choice(LEASES)),
                ("version", lambda: self.random.randrange(4)),
                ("create_revision", lambda: self.recent(15)),
                ("mod_revision", lambda: self.recent(15)),
            ]
        )
        result = self.random.choice(("EQUAL", "EQUAL", "NOT_EQUAL", "LESS", "GREATER"))
        return {**self.keys(), "target": field.split("_")[0].upper(), "result": result, field: draw()}

    def operations(self, depth):
        # etcd misses overlaps between a put and a delete that is unbounded or in a second nested transaction.
        ends = [end for end in ENDS if end != b"\0"]
        some = [
            {"request_put": self.put()},
            {"request_put": self.put()},
            {"request_range": self.range()},
            {"request_range": self.range()},
            {"request_delete_range": {**self.keys(ends), "prev_kv": True}},
            *([{"request_txn": self.txn(depth - 1)}] if depth else []),
        ]
        if self.random.random() < 0.03:
            failing = {"request_range": {"key": b"a", "revision": self.revision + 5}}
            return [failing, {"request_delete_range": {"key": b"\0", "range_end": b"z"}}, failing]
        return self.random.sample(some, self.random.choice((0, 1, 1, 2, 3)))

    def txn(self, depth=2):
        compare = [self.compare() for _ in range(self.random.choice((0, 1, 1, 2)))]
        return {"compare": compare, "success": self.operations(depth), "failure": self.operations(depth)}

    def watch(self):
        """Return a watch that selects the puts of at least one key, or whose range is empty."""
        fields = {"key": self.random.choice(KEYS), "range_end": self.random.choice(ENDS)}
        fields |= self.maybe(0.5, prev_kv=True) | self.maybe(0.2, filters=["NODELETE"])
        # Older versions of etcd lose the deletions at the revision of a compaction.
        if (start := self.recent(40)) != self.compacted:
            fields |= self.maybe(0.6, start_revision=start)
        return fields

    def request(self):
        if self.random.random() < 0.01:
            return "kv/compaction", {"revision": max(2, self.recent(30))}
        lease = self.random.choice((1, 2, -3, 99))
        draws = [lambda: ("kv/txn", self.txn())] * 12 + [
            lambda: ("kv/put", self.put()),
            lambda: ("kv/put", self.put()),
            lambda: ("kv/range", self.range()),
            lambda: ("kv/range", self.range()),
            lambda: ("kv/deleterange", self.keys()),
            lambda: (
                ("kv/compaction", {"revision": max(2, self.recent(30))})
                if self.random.random() < 0.2
                else self.request()
            ),
            lambda: ("lease/grant", {"ID": min(lease, 2), "TTL": 1000}),
            lambda: ("lease/revoke" if self.random.random() < 0.5 else "lease/keepalive", {"ID": lease}),
        ]
        return self.random.choice(draws)()


@contextmanager
def etcd(directory):
    ports = PortReservation()
    clients, peers = (f"http://127.0.0.1:{ports.take()}" for _ in range(2))
    ports.close()
    options = {
        "data-dir": directory,
        "listen-client-urls": clients,
        "advertise-client-urls": clients,
        "listen-peer-urls": peers,
        "initial-advertise-peer-urls": peers,
        "initial-cluster": f"default={peers}",
    }
    command = ["etcd", *(f"--{name}={value}" for name, value in options.items())]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            eventually("etcd answers", lambda: Probe(clients).send("/health", method="GET").status == 200)
            yield clients
        finally:
            process.terminate()


def normalize(answer):
    """Remove server-specific fields."""
    if isinstance(answer, list):
        return [normalize(part) for part in answer]
    if not isinstance(answer, dict):
        return answer
    if "message" in answer:
        return answer["message"]
    return {
        name: normalize(part) for name, part in answer.items() if name not in ("cluster_id", "member_id", "raft_term")
    }


class Server:
    """A server, and what each watch of one gRPC stream has received from it."""

    def __init__(self, url, stream):
        self.probe = Probe(url)
        self.received = defaultdict(list)
        self._stream = stream
        self._reached = {}  # the revision of each open watch's last event

    async def control(self, request):
        """Create or cancel a watch, and return the response."""
        await self._stream.send_message(WatchRequest(**request))
        while (response := await self._receive()) is None:
            pass
        if response.canceled:
            self._reached.pop(response.watch_id, None)
        else:
            self._reached[response.watch_id] = 0
        return response

    async def wait_for_events(self, revision):
        while any(reached < revision for reached in self._reached.values()):
            assert await self._receive() is None

    async def _receive(self):
        """Return the next response if it answers a request. Otherwise record it, regardless of how it groups events."""
        response = await self._stream.recv_message()
        if response.compact_revision:
            del self._reached[response.watch_id]
            self.received[response.watch_id].append((response.canceled, response.compact_revision))
        elif response.events:
            self._reached[response.watch_id] = response.events[-1].kv.mod_revision
            self.received[response.watch_id] += response.events
        else:
            return normalize_header(response)
        return None


def normalize_header(response):
    response.header.CopyFrom(ResponseHeader(revision=response.header.revision))
    return response


@asynccontextmanager
async def connected(url):
    async with Channel("127.0.0.1", urlsplit(url).port) as channel:
        method = StreamStreamMethod(channel, "/etcdserverpb.Watch/Watch", WatchRequest, WatchResponse)
        async with method.open(timeout=100) as stream:
            await stream.send_request()
            yield Server(url, stream)
            await stream.cancel()


class Comparison:
    """Sends each request to etcd and to the gateway. `counts` shows what has been covered."""

    def __init__(self, seed, theirs, ours):
        self.counts = Counter()
        self._draw = RequestGenerator(seed)
        self._servers = theirs, ours
        self._watch_ids = []

    async def step(self):
        draw = self._draw
        chance = draw.random.random()
        if chance < 0.05:
            if not (response := await self._control({"create_request": draw.watch()})).canceled:
                self._watch_ids.append(response.watch_id)
        elif chance < 0.08 and self._watch_ids:
            await self.compare_events()
            watch_id = self._watch_ids.pop(draw.random.randrange(len(self._watch_ids)))
            await self._control({"cancel_request": {"watch_id": watch_id}})
            self.counts["canceled after compaction"] += isinstance(self._servers[0].received[watch_id][-1], tuple)
        else:
            path, request = draw.request()
            if path == "kv/compaction":
                await self.compare_events()  # or else timing would decide which watches it cancels
            if self._send(path, request) and path == "kv/compaction":
                draw.compacted = request["revision"]

    async def compare_events(self):
        """Write every key, so that each watch ends with a known event, and compare all that they have received."""
        assert self._send("kv/txn", {"success": [{"request_put": {"key": key, "value": b"1"}} for key in KEYS]})
        for server in self._servers:
            await server.wait_for_events(self._draw.revision)
        theirs, ours = (server.received for server in self._servers)
        assert ours == theirs

    async def _control(self, request):
        theirs, ours = [await server.control(request) for server in self._servers]
        assert ours == theirs, request
        return theirs

    def _send(self, path, request):
        """Compare the responses to a request, and return whether it succeeded."""
        theirs, ours = (normalize(server.probe.send(f"/v3/{path}", request).json) for server in self._servers)
        if isinstance(theirs, str) and (path == "kv/txn" or {"lease", "ignore_value"} <= set(request)):
            # Of several errors, either may be reported. But etcd looks for duplicate keys first.
            assert isinstance(ours, str) and (ours == theirs or "duplicate key" not in ours), request
            return False
        assert ours == theirs, (path, request)
        if isinstance(theirs, str):
            return False
        self.counts[path] += 1
        self._draw.revision = int(theirs.get("result", theirs)["header"]["revision"])
        return True


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_responses_and_events_match_etcd(tmp_path, gateway, seed):
    async def compare(url):
        async with connected(url) as theirs, connected(f"http://127.0.0.1:{gateway.port}") as ours:
            comparison = Comparison(seed, theirs, ours)
            for _ in range(800):
                await comparison.step()
            await comparison.compare_events()
            return comparison.counts

    with etcd(tmp_path) as url:
        counts = asyncio.run(compare(url))
    assert counts["kv/txn"] > 150
    assert all(counts[each] for each in ("kv/compaction", "lease/revoke", "canceled after compaction")), counts
