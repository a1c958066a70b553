"""Watches against a real state machine, which responds immediately instead of long-polling."""

import asyncio
import gc
import pickle

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode
from tests.wording import facts
from zraft.client.values import Change, ChangeBatch
from zraft.client.watch import WatchReader, select
from zraft.local.cluster import eventually
from zraft.protocol.kinds import RequestKind
from zraft.txn import between, delete, put


def take(watch, count):
    return [change for _ in range(count) if (change := watch.next(10.0)) is not None]


def test_a_change_is_a_tuple_of_five_with_more_attributes(client):
    lease = client.grant_lease(10)
    watch = client.watch("a", previous=True)
    client.set("a", "1")
    client.set("a", "2", lease=lease)
    client.delete("a")
    made, changed, deleted = take(watch, 3)
    assert made == (b"a", b"1", 1, 1, 1)
    assert (made.lease, made.previous) == (0, None)
    key, value, revision, created, version = changed
    assert (key, value, revision, created, version) == (b"a", b"2", 2, 1, 2)
    assert changed.lease == lease.id
    assert changed.previous == (b"a", b"1")
    assert deleted == (b"a", None, 3, 0, 0)
    assert (deleted.previous.value, deleted.previous.lease) == (b"2", lease.id)
    assert pickle.loads(pickle.dumps(changed)).previous == (b"a", b"1")


@pytest.mark.slow
def test_watch_options_filter_the_changes(client):
    watches = {
        "puts": client.watch("", prefix=True, deletes=False),
        "deletes": client.watch("", prefix=True, puts=False),
        "keys": client.watch("", prefix=True, keys_only=True),
        "some": client.watch(between("b", "c")),
    }
    client.set("a", "1")
    client.delete("a")
    client.set("b", "1")
    client.delete("b")
    found = {name: [change[:2] for change in take(watch, 2)] for name, watch in watches.items()}
    assert found == {
        "puts": [(b"a", b"1"), (b"b", b"1")],
        "deletes": [(b"a", None), (b"b", None)],
        "keys": [(b"a", b""), (b"a", None)],
        "some": [(b"b", b"1"), (b"b", None)],
    }


def test_the_changes_of_a_revision_are_delivered_together(client):
    client.set("a", "")
    watch = client.watch("", prefix=True)
    client.txn([], [put("b", ""), delete("a"), put("c", "")])
    client.set("d", "")
    changes = []
    while len(changes) < 4:
        batch = watch.next_batch(10.0)
        assert len(batch.changes) != 1 or batch.changes[0].revision == 3
        assert batch.revision == watch.revision
        changes += batch.changes
    assert [(change.key, change.revision) for change in changes] == [(b"b", 2), (b"a", 2), (b"c", 2), (b"d", 3)]


def test_the_revision_moves_with_the_last_change_of_a_transaction():
    reader = WatchReader(select("", True), 5, lambda: None)
    changes = [Change(b"%d" % number, b"", revision, 1, 1) for number, revision in enumerate((7, 7, 7, 9))]
    reader.subscription.deliver(ChangeBatch(changes, 12), 1)
    assert reader.revision == 5
    revisions = []
    while reader.next() is not None:
        revisions.append(reader.revision)
    assert revisions == [5, 5, 7, 12]


def test_an_idle_watch_reports_progress(node, client):
    watch = client.watch("a")
    client.set("b", "")
    while (batch := watch.next_batch(10.0)) != ChangeBatch([], 1):
        assert batch == ChangeBatch([], 0)


def test_watching_from_a_future_revision_raises(client):
    """This happens after a restore from a backup. Released clients raise `Compacted` in that case."""
    watch = client.watch("a", since=99)
    with pytest.raises(zraft.Compacted, match=facts("future ... 0")) as caught:
        watch.next(10.0)
    assert type(caught.value) is zraft.FutureRevision
    assert caught.value.since == 0


async def test_an_async_watch_delivers_changes_and_progress(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        watch = await client.watch("a", previous=True)
        await client.set("a", "1")
        await client.set("a", "2")
        first = await watch.next(None)
        assert first is not None and first.value == b"1"
        second = await watch.next(None)
        assert second is not None and second.previous == (b"a", b"1")
        node.intercept = lambda item: FakeNode.DROP if item[1] == RequestKind.WATCH else None
        while await watch.next_batch(0.05) is not None:
            pass
        waiting = asyncio.ensure_future(watch.next_batch(None))
        await client.set("b", "")
        watch.request_progress()
        assert await waiting == ChangeBatch([], 3)


def hold_watches(node):
    node.intercept = lambda item: FakeNode.DROP if item[1] == RequestKind.WATCH else None


def respond(client, batch):
    """Complete the client's only watch request."""
    core = client._runner._core
    [call] = [call for call in core._calls.live if call.request.kind.is_watch]
    core.cancel(call)
    call.on_done(batch, None)


def watch_requests(node):
    return sum(kind == RequestKind.WATCH for _, kind, _ in node.items)


async def test_an_async_watch_keeps_its_request_through_timeouts_and_cancellations(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        hold_watches(node)
        watch = await client.watch("a")
        assert await watch.next(-1) is None
        assert await watch.next(0.02) is None
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(watch.next(None), 0.02)
        revision = await client.set("a", "1")
        assert watch_requests(node) == 1
        watch.request_progress()
        assert await watch.next(None) == (b"a", b"1", revision, revision, 1)


async def test_an_async_watch_keeps_a_change_that_arrives_as_its_reader_is_canceled(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        hold_watches(node)
        watch = await client.watch("a")
        reader = asyncio.ensure_future(watch.next(None))
        await client.set("a", "1")
        change = Change(b"a", b"1", 2, 2, 1)
        reader.cancel()
        respond(client, ChangeBatch([change], 2))
        with pytest.raises(asyncio.CancelledError):
            await reader
        assert await watch.next(0) == change


async def test_closing_an_async_watch_ends_its_loop_and_withdraws_its_request(node):
    async def follow(watch):
        return [change async for change in watch]

    async with zraft.AsyncClient([node.endpoint]) as client:
        hold_watches(node)
        watch = await client.watch("a")
        follower = asyncio.ensure_future(follow(watch))
        await client.set("b", "")
        await watch.close()
        assert await follower == []
        assert [call for call in client._runner._core._calls.live if call.request.kind == RequestKind.WATCH] == []


async def test_an_async_watch_that_keeps_failing_lets_other_tasks_run(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        hold_watches(node)
        watch = await client.watch("a")
    for _ in range(3):
        other = asyncio.ensure_future(asyncio.Event().wait())
        other.cancel()
        with pytest.raises(zraft.Closed):
            await watch.next(None)
        assert other.done()


async def test_an_async_watch_that_is_closed_as_a_response_arrives_sends_no_further_request(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        hold_watches(node)
        watch = await client.watch("a")
        reader = asyncio.ensure_future(watch.next(None))
        await client.set("b", "")
        respond(client, ChangeBatch([], 2))
        await watch.close()
        with pytest.raises(zraft.Closed):
            await reader
        await client.set("b", "")
        await client.set("b", "")  # a watch request would have followed the first write
        assert watch_requests(node) == 1


@pytest.mark.slow
async def test_two_readers_of_an_async_watch_do_not_get_the_same_change(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        hold_watches(node)
        watch = await client.watch("a")
        readers = asyncio.gather(watch.next(0.5), watch.next(0.5))
        await asyncio.sleep(0)
        change = Change(b"a", b"1", 2, 2, 1)
        respond(client, ChangeBatch([change], 2))
        assert await readers == [change, None]


def test_a_watch_whose_buffer_was_full_continues_from_the_history(client, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_BUFFERED_WATCH_BYTES", 1)
    watch = client.watch("a")
    revisions = [client.set("a", "")]
    eventually("the buffer is full", lambda: watch._reader.subscription.has_ended, 10)
    revisions += [client.set("a", "") for _ in range(3)]
    assert [change.revision for change in take(watch, 4)] == revisions
    assert watch.next(0) is None


async def test_an_async_watch_whose_buffer_was_full_continues_from_the_history(node, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_BUFFERED_WATCH_BYTES", 1)
    async with zraft.AsyncClient([node.endpoint]) as client:
        watch = await client.watch("a")
        revisions = [await client.set("a", "") for _ in range(4)]
        assert watch._reader.subscription.has_ended
        assert [(await watch.next(10)).revision for _ in range(4)] == revisions
        assert await watch.next(0) is None


def test_a_watch_whose_buffer_was_full_reports_progress_on_request(node, client, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_BUFFERED_WATCH_BYTES", 1)
    watch = client.watch("a", since=client.set("a", "") - 1)
    eventually("the buffer is full", lambda: watch._reader.subscription.has_ended, 10)
    assert watch.next_batch(0).changes
    hold_watches(node)
    revision = client.set("b", "")
    watch.request_progress()
    assert watch.next_batch(3) == ChangeBatch([], revision)


async def test_an_async_watch_whose_buffer_was_full_reports_progress_on_request(node, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_BUFFERED_WATCH_BYTES", 1)
    async with zraft.AsyncClient([node.endpoint]) as client:
        watch = await client.watch("a", since=await client.set("a", "") - 1)
        assert (await watch.next_batch(10)).changes
        hold_watches(node)
        revision = await client.set("b", "")
        watch.request_progress()
        assert await watch.next_batch(3) == ChangeBatch([], revision)


@pytest.mark.parametrize("ending", ["closed", "dropped"])
def test_a_watch_that_has_ended_leaves_no_stream(client, ending):
    watch = client.watch("a")
    assert watch.next_batch(10) is not None
    if ending == "closed":
        watch.close()
    else:
        del watch
    eventually("the stream ends", lambda: not client._thread._core.streams._by_selection, 10)


@pytest.mark.slow
async def test_a_task_that_only_its_watch_refers_to_is_not_collected(node):
    async def follow():
        async for change in await client.watch("a", since=1):
            seen.set_result(change.value)

    async with zraft.AsyncClient([node.endpoint]) as client:
        seen = asyncio.get_running_loop().create_future()
        asyncio.ensure_future(follow())
        await client.set("b", "")
        gc.collect()
        await client.set("a", "1")
        assert await asyncio.wait_for(seen, 10) == b"1"
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


def test_a_with_block_closes_its_watch(client):
    with pytest.raises(KeyError), client.watch("k") as watch:
        client.set("k", "v")
        assert watch.next(30).text == "v"
        raise KeyError
    with pytest.raises(zraft.Closed):
        watch.next(0)


async def test_an_async_with_block_closes_its_watch(node):
    async with zraft.AsyncClient([node.endpoint], 30) as client:
        async with await client.watch("k") as watch:
            await client.set("k", "v")
            assert (await watch.next(30)).text == "v"
        with pytest.raises(zraft.Closed):
            await watch.next(0)
