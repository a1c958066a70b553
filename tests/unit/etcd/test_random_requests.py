"""Random request sequences get the same responses from the gateway as from a real etcd."""

import random
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from tests.interop.etcd_probe import Probe, Stream, encode
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation

pytestmark = [pytest.mark.long, pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd")]

KEYS = (b"a", b"ab", b"b", b"c", b"d")
ENDS = (None, None, b"\0", b"a", b"ac", b"b", b"c", b"e")
VALUES = (b"", b"1", b"2", b"10")
LEASES = (0, 0, 0, 0, 1, 2, -3, 99)  # the last one is never granted
REVISIONS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


class RequestGenerator:
    """Generates random requests. `revision` tracks the store's revision."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.revision = 1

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
            {"request_delete_range": {**self.keys(ends), "prev_kv": True}},
            *([{"request_txn": self.txn(depth - 1)}] if depth else []),
        ]
        return self.random.sample(some, self.random.choice((0, 1, 1, 2, 3)))

    def txn(self, depth=2):
        compare = [self.compare() for _ in range(self.random.choice((0, 1, 1, 2)))]
        return {"compare": compare, "success": self.operations(depth), "failure": self.operations(depth)}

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
    """Remove server-specific fields, and error details, since a request may have several errors."""
    if isinstance(answer, list):
        return [normalize(part) for part in answer]
    if not isinstance(answer, dict):
        return answer
    if "message" in answer:
        return "an error"
    return {
        name: normalize(part) for name, part in answer.items() if name not in ("cluster_id", "member_id", "raft_term")
    }


def changes_since(server, revision):
    """Return the first responses of a watch on all keys from `revision`."""
    request = {"key": b"\0", "range_end": b"\0", "prev_kv": True, "start_revision": revision}
    watch = Stream(server.connect(None), "/v3/watch", encode({"create_request": request}))
    answers = watch.take(1000, within_s=2)
    watch.hang_up()
    return normalize(answers[1:])


@pytest.mark.parametrize("seed", range(3))
def test_responses_match_etcd(tmp_path, gateway, seed):
    draw = RequestGenerator(seed)
    answered = 0
    with etcd(tmp_path) as url:
        servers = Probe(url), Probe(f"http://127.0.0.1:{gateway.port}")
        for _ in range(1500):
            path, request = draw.request()
            theirs, ours = (normalize(server.send(f"/v3/{path}", request).json) for server in servers)
            assert ours == theirs, (path, request)
            if theirs != "an error":
                answered += 1
                draw.revision = int(theirs.get("result", theirs)["header"]["revision"])
                if not answered % 300:
                    theirs, ours = (changes_since(server, draw.revision - 15) for server in servers)
                    assert ours == theirs != []
    assert answered > 500
