"""Requests that a client repeats, or sends all at once, share their work."""

import asyncio
from unittest.mock import patch

import pytest

from tests.unit.etcd.memory_client import with_api
from tests.unit.etcd.password_rig import PASSWORD, with_rig
from tests.unit.etcd.raw_client import framed, until
from tests.unit.etcd.watch_client import Stream, watching
from zraft.auth.passwords import PasswordHash
from zraft.errors import PermissionDenied
from zraft.etcd import batches, feeds, load, renewals, watches
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.api import HTTP_PATHS
from zraft.etcd.transport.http2 import Http2Connection
from zraft.flow.limits import MIN_RENEWERS


class Delayed:
    """Records the calls of a client method, and holds back their results until `released` is set."""

    def __init__(self, client, name):
        self.calls = []
        self.released = asyncio.Event()
        self._method = getattr(client, name)
        setattr(client, name, self._call)

    async def _call(self, *args, **kwargs):
        result = await self._method(*args, **kwargs)
        self.calls.append(args)
        await self.released.wait()
        return result


async def receive(stream, count):
    return [await stream.next() for _ in range(count)]


async def settle():
    for _ in range(100):
        await asyncio.sleep(0)


@with_api
async def test_repeated_renewals_share_a_write_and_each_gets_a_response(client, api, monkeypatch):
    monkeypatch.setattr(batches, "MAX_CONCURRENT_CALLS", 2)
    for lease in (1, 2, 3):
        await client.grant_lease(60 + lease, lease)
    writes = Delayed(client, "renew_lease")
    stream = Stream(api, path="lease/keepalive")
    leases = [2, 2, 1, 3, 1] * 400
    for lease in leases:
        stream.send(ID=lease)
    responses = asyncio.create_task(receive(stream, len(leases)))
    await settle()
    assert writes.calls == [(2,), (1,)]
    writes.released.set()
    assert [(each.ID, each.TTL) for each in await responses] == [(lease, 60 + lease) for lease in leases]
    assert writes.calls == [(2,), (1,), (3,)]


@with_api
async def test_a_renewal_never_shares_a_write_from_before_its_arrival(client, api):
    await client.grant_lease(60, 1)
    writes = Delayed(client, "renew_lease")
    stream = Stream(api, path="lease/keepalive")
    stream.send(ID=1)
    responses = asyncio.create_task(receive(stream, 2))
    await until(lambda: writes.calls)
    await client.revoke_lease(1)
    stream.send(ID=1)
    await settle()
    writes.released.set()
    assert [each.TTL for each in await responses] == [60, 0]


@pytest.mark.parametrize(
    ("streams", "pause_seconds", "held"), [(20, 3, 20 - MIN_RENEWERS), (MIN_RENEWERS, 3, 0), (20, 0.5, 0)]
)
@with_api
async def test_only_the_regular_renewals_of_many_streams_wait(client, api, monkeypatch, streams, pause_seconds, held):
    await client.grant_lease(60, 1)
    writes, fleet = Delayed(client, "renew_lease"), [Stream(api, path="lease/keepalive") for _ in range(streams)]
    writes.released.set()
    monkeypatch.setattr(renewals, "time", lambda: 0.0)
    monkeypatch.setattr("zraft.flow.limits.MAX_RENEWAL_DELAY_MS", 600_000)
    for now, expected in ((100, 0), (100 + pause_seconds, held)):
        monkeypatch.setattr(renewals, "monotonic", lambda now=now: now)
        writes.calls.clear()
        for stream in fleet:
            stream.send(ID=1)
        responses = asyncio.gather(*(stream.next() for stream in fleet))
        await settle()
        assert streams - len(writes.calls) == expected
        if expected:
            api._pace._due.set()
        assert [each.TTL for each in await responses] == [60] * streams


@with_api
async def test_a_stream_that_ends_cancels_its_renewals(client, api):
    async def renew(lease, **options):
        running.add(lease)
        try:
            await asyncio.Event().wait()
        finally:
            running.remove(lease)

    running = set()
    client.renew_lease = renew
    stream = Stream(api, path="lease/keepalive")
    for lease in (17, 29, 43):
        stream.send(ID=lease)
    response = asyncio.create_task(stream.next())
    await until(lambda: len(running) == 3)
    response.cancel()
    await settle()
    assert running == set()


@with_api
async def test_watches_that_arrive_together_are_read_together_and_created_in_order(client, api):
    reads = Delayed(client, "range")
    stream = Stream(api)
    for number in range(1, 201):
        stream.send(create_request={"key": b"%d" % (number % 5), "watch_id": number})
    responses = asyncio.create_task(receive(stream, 200))
    await settle()
    assert len(reads.calls) == 5
    reads.released.set()
    assert [each.watch_id for each in await responses] == list(range(1, 201))
    assert len(reads.calls) == 5


@with_api
async def test_repeated_progress_requests_share_a_read_and_each_gets_a_response(client, api):
    stream = await watching(api)
    reads = Delayed(client, "revision")
    reads.released.set()
    for _ in range(5):
        stream.send(progress_request={})
    assert [each.watch_id for each in await receive(stream, 5)] == [watches.NO_WATCH] * 5
    assert len(reads.calls) == 1


@pytest.mark.parametrize(("key_bytes", "most"), [(1, 140), (10_000, 2)])
@with_api
async def test_requests_stay_in_the_transport_if_the_client_does_not_read(client, api, monkeypatch, key_bytes, most):
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 10_000)
    stream = await watching(api)
    for _ in range(200):
        stream.send(create_request={"key": bytes(key_bytes)})
    for _ in range(5):
        await settle()
    assert 0 < 200 - stream.requests.qsize() <= most
    created = 0
    while created < 200:
        created += (await stream.next()).created
    assert stream.requests.empty()
    await stream.responses.aclose()


@pytest.mark.parametrize(
    ("node", "stale_reads"),
    [("current", [True]), ("behind the gateway", [True]), ("behind", [True, False]), ("denies", [True, False])],
)
@with_api
async def test_a_resumed_watch_needs_a_quorum_only_if_one_node_cannot_confirm_it(client, api, node, stale_reads):
    async def read(keys, limit, stale=False):
        reads.append(stale)
        if stale and node == "denies":
            raise PermissionDenied("the permissions are outdated")
        return old if stale and node != "current" else current

    reads = []
    await api.health_error()
    old = await client.range("a")
    await client.set("a", "")
    current = await client.range("a")
    if node == "behind the gateway":
        await api.auth_status(None)
    client.range = read
    stream = Stream(api)
    stream.send(create_request={"key": b"a", "start_revision": current.revision + 1})
    assert (await stream.next()).header.revision == current.revision
    assert reads == stale_reads
    assert await stream.revisions_until(await client.set("a", "")) == [current.revision + 1]


@pytest.mark.parametrize(("has_credentials", "seconds", "count"), [(False, 60, 1), (False, 0, 3), (True, 60, 3)])
@with_api
async def test_watches_that_resume_in_turn_share_a_read(client, api, monkeypatch, has_credentials, seconds, count):
    monkeypatch.setattr(watches, "SHARE_READ_SECONDS", seconds)
    client._credentials = object() if has_credentials else None
    revision = await client.set("other", "")
    reads = Delayed(client, "range")
    reads.released.set()
    stream = Stream(api)
    for key in (b"a", b"b", b"c"):
        stream.send(create_request={"key": key, "start_revision": revision})
        assert (await stream.next()).created
    assert len(reads.calls) == count


@with_api
async def test_a_new_watch_does_not_share_the_stale_read_of_a_resumed_one(client, api, monkeypatch):
    monkeypatch.setattr(watches, "SHARE_READ_SECONDS", 60)
    await api.health_error()
    first = await client.set("a", "")
    stream = await watching(api, b"other", start_revision=first)
    for _ in range(3):
        current = await client.set("a", "")  # the gateway does not learn of these
    for watch_id, start_revision in ((11, 0), (13, first)):
        stream.send(create_request={"key": b"a", "watch_id": watch_id, "start_revision": start_revision})
    created = await stream.next()
    assert (created.watch_id, created.header.revision) == (11, current)
    later = await client.set("a", "")
    while not (response := await stream.next()).events or response.watch_id != 11:
        pass
    assert [event.kv.mod_revision for event in response.events] == [later]


@with_api
async def test_a_watch_that_shares_a_read_still_notices_a_compaction(client, api, monkeypatch):
    monkeypatch.setattr(watches, "SHARE_READ_SECONDS", 60)
    await api.health_error()
    revision = await client.set("b", "")
    stream = await watching(api, start_revision=revision + 1)
    compacted = await client.set("b", "")
    await client.compact_history(compacted)
    stream.send(create_request={"key": b"b", "start_revision": revision})
    created, canceled = await receive(stream, 2)
    assert (canceled.watch_id, canceled.compact_revision) == (created.watch_id, compacted)


@with_api
async def test_the_batches_of_all_streams_share_a_memory_limit(client, api, monkeypatch):
    monkeypatch.setattr(load, "MAX_BATCHED_BYTES", 20_000)
    await client.grant_lease(60, 1)
    writes = Delayed(client, "renew_lease")
    streams = [Stream(api, path="lease/keepalive") for _ in range(3)]
    for stream in streams * 1000:
        stream.send(ID=1)
    canceled, *served = [asyncio.create_task(receive(stream, 1000)) for stream in streams]
    await until(lambda: len(writes.calls) == len(streams))
    assert 20_000 <= api._load.batched_bytes.total <= 20_000 + 2 * len(streams) * load.SMALL_BYTES
    canceled.cancel()
    writes.released.set()
    await asyncio.gather(*served)
    idle = [asyncio.create_task(stream.next()) for stream in streams[1:]]
    await settle()
    assert api._load.batched_bytes.total == 0
    assert not any(task.done() for task in idle)
    for task in idle:
        task.cancel()
    await asyncio.wait(idle)


@pytest.mark.parametrize("ending", ["pause", "cancellation"])
@with_api
async def test_the_feeds_of_a_burst_start_together_and_miss_nothing(client, api, monkeypatch, ending):
    async def create(key):
        stream.send(create_request={"key": key})
        assert (await stream.next()).created
        await settle()

    def started():
        return [feed.source is not None for (feed,) in api._feeds._feeds.values()]

    monkeypatch.setattr(feeds, "BURST_FEEDS", 2)
    monkeypatch.setattr(feeds, "BURST_SECONDS", 3600)
    monkeypatch.setattr(feeds, "monotonic", lambda: 0)
    stream = Stream(api)
    for key in (b"a", b"b", b"c", b"d"):
        await create(key)
    assert started() == [True, True, False, False]
    revision = await client.set("d", "")
    api._feeds._burst._group.set()
    assert await stream.revisions_until(revision) == [revision]
    if ending == "pause":
        monkeypatch.setattr(feeds, "monotonic", lambda: feeds.BURST_PAUSE_SECONDS)
    else:
        stream.send(cancel_request={"watch_id": 0})
        assert (await stream.next()).canceled
    await create(b"e")
    assert all(started())


def spy(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@pytest.mark.parametrize("is_full", [False, True])
@with_rig
async def test_a_backlog_of_renewals_is_answered_in_one_iteration_if_there_is_room(rig, monkeypatch, is_full):
    await rig.start(anonymous="plain")
    if is_full:
        monkeypatch.setattr(load, "MAX_UNSENT_BYTES", 0)
    client = await rig.connect()
    with spy(Http2Connection, "drain") as drain:
        assert await client.call(HTTP_PATHS["lease/keepalive"], framed(pb.LeaseKeepAliveRequest(ID=1)) * 1000) == 0
    assert drain.called == is_full


@with_rig
async def test_repeated_logins_share_a_hash(rig):
    await rig.start()
    client = await rig.connect()
    login = pb.AuthenticateRequest(name="app", password=PASSWORD)
    with spy(PasswordHash, "matches") as matches:
        statuses = await asyncio.gather(*(client.call(HTTP_PATHS["auth/authenticate"], login) for _ in range(50)))
    assert set(statuses) == {0}
    assert matches.call_count == 1
