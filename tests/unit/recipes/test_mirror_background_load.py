"""With `stale=True`, a mirror starts although no node responds, and its reads raise until it has loaded the keys."""

import asyncio
import json
import threading
from operator import methodcaller
from unittest.mock import AsyncMock

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.forking import in_forked_child
from tests.unit.eventually import eventually
from tests.unit.recipes.replicated.scene import about
from tests.unit.recipes.virtual_node import VirtualNode, in_virtual_time
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import cluster_text
from zraft.recipes import AsyncMirror, Mirror, mirror, stale_copy

pytestmark = pytest.mark.slow

READS = [
    *(len, bool, iter, dict, lambda config: config == {}, lambda config: "c/a" in config.keys()),  # noqa: SIM118
    *(methodcaller(name) for name in ("snapshot", "items", "values")),
    *(methodcaller(name, "c/a") for name in ("__getitem__", "__contains__")),
    *(methodcaller(name, "c/a", "default") for name in ("get", "get_text", "get_json")),
]


def check_reads_raise(config, error, text):
    for read in READS:
        with pytest.raises(error, match=text):
            read(config)


@pytest.fixture(autouse=True)
def _virtual_node_leads(monkeypatch):
    def result(node, kind, body, serve=VirtualNode._result):
        status = {"node": "n1", "leader": "n1", "cluster_id": cluster_text(node.store.cluster_id)}
        return json.dumps(status).encode() if kind == RequestKind.STATUS else serve(node, kind, body)

    monkeypatch.setattr(VirtualNode, "_result", result)


async def start_in_outage(node, **options):
    await node.client.set("c/a", "1")
    node.is_down = True
    return await node.exits.enter_async_context(AsyncMirror(node.client, "c/", stale=True, **options))


@in_virtual_time
async def test_reads_raise_until_the_load_which_reaches_on_change_and_waiters(node, caplog):
    seen = []
    config = await start_in_outage(node, on_change=lambda changes: seen.append((changes[0][:2], config["c/a"])))
    waiter = asyncio.create_task(config.wait_for(0))
    assert not await config.wait_for(0, 30) and not waiter.done()
    check_reads_raise(config, zraft.Unavailable, "not loaded yet: .*timed out")
    assert (type(config.error), config.revision, seen) == (zraft.Unavailable, 0, [])
    assert caplog.text.count("mirror of") == 1
    node.is_down = False
    assert await waiter and (config.error, config.snapshot()) == (None, {b"c/a": b"1"})
    assert await config.wait_for(await node.client.set("c/a", "2"))
    assert seen == [((b"c/a", b"1"), b"1"), ((b"c/a", b"2"), b"2")]


@in_virtual_time
async def test_without_stale_the_start_raises(node):
    node.is_down = True
    with pytest.raises(zraft.Unavailable):
        await AsyncMirror(node.client, "c/").start()


@pytest.mark.parametrize(("is_down", "seconds"), [(True, stale_copy.SEARCH_SECONDS), (False, mirror.START_SECONDS)])
@in_virtual_time
async def test_a_long_timeout_does_not_prolong_the_start(node, monkeypatch, is_down, seconds):
    async def slow_range(prefix, timeout):
        await asyncio.sleep(min(timeout, 20))
        if timeout < 20:
            raise zraft.Unavailable("timed out")
        return await read(prefix)

    read, node.is_down, began = node.client.range, is_down, node.now
    monkeypatch.setattr(node.client, "_timeout", 100)
    monkeypatch.setattr(node.client, "range", slow_range)
    async with AsyncMirror(node.client, "c/", stale=True) as config:
        assert node.now - began == about(seconds) and type(config.error) is zraft.Unavailable
        node.is_down = False
        assert await config.wait_for(0) and len(config) == 0


@in_virtual_time
async def test_a_rejection_fails_the_start(node):
    node.denies = True
    with pytest.raises(zraft.PermissionDenied):
        await AsyncMirror(node.client, "c/", stale=True).start()


@in_virtual_time
async def test_a_later_rejection_reaches_reads_and_waiters_until_it_ends(node):
    config = await start_in_outage(node)
    node.is_down, node.denies = False, True
    with pytest.raises(zraft.PermissionDenied):
        await config.wait_for(0)
    check_reads_raise(config, zraft.PermissionDenied, "is not loaded: .*permission denied")
    assert type(config.error) is zraft.PermissionDenied
    node.denies = False
    await asyncio.sleep(5)
    assert (config.error, config["c/a"]) == (None, b"1")


@in_virtual_time
async def test_close_ends_the_load_and_allows_another_start(node):
    config = await start_in_outage(node)
    waiter = asyncio.create_task(config.wait_for(0))
    await asyncio.sleep(1)
    began = node.now
    await config.close()
    with pytest.raises(zraft.Closed):
        await waiter
    assert node.now - began == about(0)
    check_reads_raise(config, zraft.Closed, "before it was loaded")
    await config.start()
    check_reads_raise(config, zraft.Unavailable, "not loaded yet")
    node.is_down = False
    assert await config.wait_for(0) and config["c/a"] == b"1"


@in_virtual_time
async def test_close_fails_a_start_in_progress(node):
    config, node.is_down = AsyncMirror(node.client, "c/", stale=True), True
    started, _ = await asyncio.gather(config.start(), config.close(), return_exceptions=True)
    assert type(started) is zraft.Closed


@in_virtual_time
async def test_a_second_start_in_an_outage_keeps_the_values(node):
    await node.client.set("c/a", "1")
    async with AsyncMirror(node.client, "c/", stale=True) as config:
        node.is_down = True
    async with config:
        assert (config["c/a"], type(config.error)) == (b"1", zraft.Unavailable)
        node.is_down = False
        assert await config.wait_for(await node.client.set("c/a", "2", timeout=10)) and config["c/a"] == b"2"


@pytest.fixture
def outage(monkeypatch, client):
    """Fail every load until `outage.side_effect` is `read_newest`."""
    client.set("c/a", "1")
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(mirror, "read_newest", read := AsyncMock(side_effect=zraft.Unavailable("timed out")))
    return read


@pytest.mark.parametrize("has_hooks", [False, True])
def test_a_child_and_its_parent_each_load(client, outage, has_hooks):
    def end_outage():
        check_reads_raise(config, zraft.Unavailable, "not loaded yet")
        outage.side_effect = stale_copy.read_newest
        assert config.wait_for(0, PATIENT_SECONDS) and config["c/a"] == b"1"

    with Mirror(client, "c/", stale=True) as config:
        if not has_hooks:
            del mirror._open_mirrors[id(config)]
        in_forked_child(end_outage)
        end_outage()


@pytest.mark.parametrize("succeeds", [False, True])
def test_close_neither_waits_for_a_load_nor_takes_its_result(client, outage, succeeds):
    entered, may_return, changes = threading.Event(), threading.Event(), []

    async def held(*arguments):
        entered.set()
        may_return.wait(PATIENT_SECONDS)
        if not succeeds:
            raise zraft.Unavailable("timed out")
        return await stale_copy.read_newest(*arguments)

    with Mirror(client, "c/", on_change=changes.extend, stale=True) as config:
        outage.side_effect = held
        assert entered.wait(PATIENT_SECONDS)
        join, config._thread.join = config._thread.join, pytest.fail
    may_return.set()
    join()
    check_reads_raise(config, zraft.Closed, "before it was loaded")
    assert (type(config.error), changes) == (zraft.Closed, [])


def test_closing_the_client_ends_the_load(node):
    node.intercept = lambda item: node.DROP
    with zraft.Client([node.endpoint], timeout=0.1) as client:
        config = Mirror(client, "c/", stale=True)
    eventually(lambda: type(config.error) is zraft.Closed)
    check_reads_raise(config, zraft.Closed, "before it was loaded")
