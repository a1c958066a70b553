"""A model of watches that keeps all history, and the random load that is checked against it."""

import asyncio
import random

import pytest

from tests.unit.etcd.memory_client import api_of, call
from tests.unit.etcd.watch_client import Stream
from zraft import txn
from zraft.etcd import shared_feed, subscriptions

KEYS = [b"w/%02d" % number for number in range(40)]
PUT, DELETE = 0, 1


class Watch:
    """What a client knows of one watch. It must have every selected event from `first` up to `complete`."""

    def __init__(self, request):
        self.request, self.events = request, []
        self.first = self.complete = self.cluster = None
        self.is_compacted = False

    def selects(self, event):
        _, kind, key, _, _ = event
        start, end = self.request["key"], self.request["range_end"]
        return (start <= key < end if end else key == start) and kind not in self.request["filters"]


class Model:
    """One writer, whose results are the history, and streams that start, resume, lag and end watches."""

    def __init__(self, client, seed, large_bytes, huge_keys):
        self.large_bytes, self.huge_keys = large_bytes, huge_keys
        self.client, self.api, self.rng = client, api_of(client), random.Random(seed)
        self.history, self.values, self.compacted = {}, {}, 0  # by cluster id: (revision, kind, key, value, previous)
        self.watches, self.open, self.readers = [], {}, []
        self.streams = [Stream(self.api) for _ in range(4)]
        self.reading = [asyncio.Event() for _ in self.streams]
        self.most_members = 0

    async def start(self):
        await self.note_cluster()
        for stream, reading in zip(self.streams, self.reading, strict=True):
            reading.set()
            self.readers.append(asyncio.create_task(self.read(stream, reading)))

    async def note_cluster(self):
        header = (await call(self.api, "kv/put", key=b"other")).header
        self.cluster, self.revision, self.oldest = header.cluster_id, header.revision, header.revision
        self.history[self.cluster] = []
        self.values = dict(await self.client.range("w/"))

    async def read(self, stream, reading):
        async for response in stream.responses:
            watch = self.watches[response.watch_id - 1]
            if response.created:
                assert not response.canceled and response.header.revision >= watch.not_before
                watch.first = watch.request["start_revision"] or response.header.revision + 1
                watch.cluster, watch.complete = response.header.cluster_id, watch.first - 1
            elif response.canceled:
                watch.is_compacted = bool(response.compact_revision)
                assert not response.cancel_reason
                self.open.pop(response.watch_id, None)
            else:
                watch.events += [
                    (each.kv.mod_revision, each.type, each.kv.key, each.kv.value, each.prev_kv.value)
                    for each in response.events
                ]
                assert response.header.revision >= watch.complete
                watch.complete = response.header.revision
            await reading.wait()

    def create(self, **fixed):
        rng = self.rng
        start, end = sorted(rng.sample(KEYS, 2))
        request = {"key": start, "range_end": rng.choice([b"", end]), "watch_id": len(self.watches) + 1}
        request |= {"prev_kv": rng.random() < 0.2, "progress_notify": rng.random() < 0.3}
        request["filters"] = rng.choice([[], [], [PUT], [DELETE]])
        request["start_revision"] = rng.choice([0, max(self.oldest, self.revision + rng.randint(-12, 3))])
        request |= fixed
        self.watches.append(watch := Watch(request))
        watch.not_before = 0 if request["start_revision"] else self.api._store.header().revision
        stream = self.open[request["watch_id"]] = rng.choice(self.streams)
        stream.send(create_request=request)

    async def make_huge_revision(self):
        """Delete more keys than fit into a response, inside a range that encloses all other watches."""
        keys = [b"w/huge/%04d" % number for number in range(self.huge_keys)]
        for at in range(0, len(keys), 40):
            await self.write(keys[at : at + 40], [PUT])
        for reading in self.reading:
            reading.set()
        self.create(key=b"w/", range_end=b"w0", filters=[PUT], start_revision=0)
        await self.until(lambda: self.watches[-1].first)
        while not any(feed.selection.start == b"w/" for feed in self.api._feeds.shared.members):
            await self.api._feeds.catch_up(await self.client.set("other", ""))  # a quiet feed joins with its next batch
        self.revision = (await self.client.txn([], [txn.delete(txn.prefix("w/huge/"))])).revision
        self.history[self.cluster] += [(self.revision, DELETE, key, b"", self.values.pop(key)) for key in keys]
        await self.api._feeds.catch_up(self.revision)

    async def write(self, keys, kinds=(PUT, PUT, DELETE), size=0):
        changes = [(self.rng.choice(kinds), key, b"%*d" % (size, self.rng.getrandbits(30))) for key in keys]
        done = await self.client.txn([], [txn.delete(k) if kind else txn.put(k, v) for kind, k, v in changes])
        self.revision = done.revision
        for kind, key, value in changes:
            if kind == PUT or key in self.values:
                event = done.revision, kind, key, b"" if kind else value, self.values.pop(key, b"")
                self.history[self.cluster].append(event)
            if kind == PUT:
                self.values[key] = value

    async def steps(self, count):
        rng = self.rng
        for _ in range(count):
            for _ in range(rng.randrange(5)):
                self.create()
            if self.open and rng.random() < 0.5:
                watch_id = rng.choice(list(self.open))
                self.open.pop(watch_id).send(cancel_request={"watch_id": watch_id})
            if rng.random() < 0.3:
                reading = rng.choice(self.reading)
                reading.clear() if reading.is_set() else reading.set()
            await self.write(rng.sample(KEYS, rng.randint(1, 4)), size=self.large_bytes * (rng.random() < 0.1))
            if rng.random() < 0.1:
                await self.client.set("w/unwatched", bytes(rng.choice([0, 2000])))
            if rng.random() < 0.05 and self.revision - 5 > max(self.compacted, self.oldest):
                self.compacted = self.revision - 5
                await call(self.api, "kv/compaction", revision=self.compacted)
            self.most_members = max(self.most_members, len(self.api._feeds.shared.members))

    async def settle(self):
        """Change and delete every key, and wait until each open watch has received that or has been canceled."""
        for reading in self.reading:
            reading.set()
        await self.until(lambda: all(watch.first for watch in self.watches))
        for kind in (PUT, DELETE) * 3:
            await self.write(KEYS, [kind])
        await self.until(lambda: all(self.is_current(self.watches[each - 1]) for each in self.open))

    def is_current(self, watch):
        return watch.cluster == self.cluster and watch.complete >= self.revision - 1

    async def until(self, condition):
        while not condition():
            await asyncio.wait(self.readers, timeout=0.02)
            [reader.result() for reader in self.readers if reader.done()]

    def check(self):
        for watch in self.watches:
            history = self.history[watch.cluster]
            expected = [each for each in history if watch.first <= each[0] <= watch.complete and watch.selects(each)]
            assert [each[:4] for each in watch.events] == [each[:4] for each in expected], watch.request
            for found, wanted in zip(watch.events, expected, strict=True):
                may_lack_previous = found[0] <= self.compacted and not found[4]
                assert found[4] == (wanted[4] if watch.request["prev_kv"] else b"") or may_lack_previous
            assert not watch.is_compacted or watch.complete < self.compacted or watch.cluster != self.cluster

    async def close(self):
        for reader in self.readers:
            reader.cancel()
        await asyncio.wait(self.readers)
        await self.api.exits.aclose()
        self.api.close()


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    limits = {"MIN_FEEDS": 8, "MANY_KEYS": 6, "BULK_BYTES": 1000, "PAUSE_SECONDS": 0.1, "REPORT_SECONDS": 0.05}
    for name, value in limits.items():
        monkeypatch.setattr(shared_feed, name, value)
    monkeypatch.setattr(subscriptions, "MAX_BUFFERED_BYTES", 2000)
    monkeypatch.setattr(subscriptions, "MAX_RESPONSE_BYTES", 3000)
