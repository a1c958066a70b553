"""Calls that look right, but could not do what the caller means, raise at once or give the right result."""

import pickle
import time
from types import SimpleNamespace

import pytest

import zraft
from tests.unit.client.direct_client import DirectClient
from tests.unit.recipes.virtual_node import in_virtual_time
from tests.wording import facts
from zraft.client import waiting
from zraft.txn import key, put, txn


def test_a_transaction_is_true_if_it_has_succeeded():
    client, sell = DirectClient(), ([key("ticket").version == 0], [put("ticket", "sold")])
    assert client.txn(*sell)
    assert not client.txn(*sell)
    outer = client.txn([], [txn(*sell)])
    assert outer and not outer.results[0]


def test_an_attribute_has_no_truth_value():
    with pytest.raises(TypeError, match=facts("truth value ... get")):
        bool(key("a").version)


def test_a_range_cannot_be_asked_for_a_key():
    client = DirectClient()
    client.set("a", "1")
    assert (b"a", b"1") in client.range("")
    for name in ("a", b"a"):
        with pytest.raises(TypeError, match="dict"):
            assert name in client.range("")


async def handler():
    pass


MISTAKES = [
    (lambda client: client.delete("a", expected=None), TypeError, "expected ... None ... omit"),
    (lambda client: client.watch("a/", since=0), zraft.InvalidRequest, "'a/' ... prefix=True ... prefix=False"),
    (lambda client: client.namespace("a/").watch("", since=0), zraft.InvalidRequest, "'a/' ... prefix=True"),
    (lambda client: client.txn([], [put("a", None)]), TypeError, "value ... None ... omit"),
    (lambda client: client.lease(10, on_lost=handler), TypeError, "on_lost ... plain function"),
    (lambda client: client.lease(10, on_lost="stop"), TypeError, "on_lost ... plain function"),
    (lambda client: client.set("a", "", ttl=True), zraft.InvalidRequest, "ttl ... not True"),
    (lambda client: client.get("a", timeout=True), zraft.InvalidRequest, "timeout ... not True"),
]


@pytest.mark.parametrize(("call", "error", "words"), MISTAKES)
def test_the_blocking_client_names_the_mistake(call, error, words):
    with pytest.raises(error, match=facts(words)):
        call(DirectClient())


@pytest.mark.parametrize(("call", "error", "words"), MISTAKES)
@in_virtual_time
async def test_the_async_client_names_the_mistake(node, call, error, words):
    with pytest.raises(error, match=facts(words)):
        await call(node.client)


@in_virtual_time
async def test_a_key_that_ends_with_a_slash_can_be_watched(node):
    for selection in ({"key": "a/", "prefix": False}, {"key": key("a/")}):
        async with await node.client.watch(**selection) as watch:
            await node.client.set_many({"a/1": "", "a/": ""})
            assert (await watch.next(1)).key == b"a/"
    async with await node.client.namespace("a/").watch("", prefix=False) as watch:
        await node.client.set_many({"a/1": "", "a/": ""})
        assert (await watch.next(1)).key == b""


@pytest.mark.parametrize("kind", [zraft.Client, zraft.AsyncClient])
@pytest.mark.parametrize("prefix", ["tenant1", "shop", b"shop", "caf\xe9", "cafe\u0301"])
def test_a_namespace_that_includes_longer_names_must_be_asked_for(kind, prefix):
    client = kind("tcp://127.0.0.1:1")
    for outer in (client, client.namespace("a/")):
        with pytest.raises(zraft.InvalidRequest, match=facts("allow_overlap=True ... separator")):
            outer.namespace(prefix)
        meant = outer.namespace(prefix, allow_overlap=True)
        full = meant.namespace_prefix
        assert pickle.loads(pickle.dumps(meant)).namespace_prefix == full
        assert [meant.namespace(inner).namespace_prefix for inner in ("", ":")] == [full, full + b":"]


def test_a_pause_between_the_readings_of_the_clocks_is_not_taken_for_a_suspend(monkeypatch):
    readings = iter([10.0, 110.0, 15.0, 15.0, 115.0, 15.0])  # the process is stopped for 5 s after the second
    clocks = SimpleNamespace(monotonic=lambda: next(readings), clock_gettime=lambda _: next(readings))
    monkeypatch.setattr(waiting, "_CLOCK", time.CLOCK_MONOTONIC)
    monkeypatch.setattr(waiting, "time", clocks)
    assert waiting.suspended_seconds() == 100.0 and next(readings, None) is None
