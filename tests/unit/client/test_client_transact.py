"""Optimistic transactions with `transact`, and the batch methods `get_many` and `set_many`."""

import asyncio
import threading
import time

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode
from tests.wording import facts, mentions
from zraft.protocol.kinds import RequestKind
from zraft.txn import key

pytestmark = pytest.mark.slow


def test_the_function_is_retried_after_a_conflict(client):
    client.set("stock", "9")
    calls = []

    def buy(t):
        left = int(t.get("stock") or b"0")
        if not calls:
            client.set("stock", "5")
        calls.append(left)
        t.set("stock", str(left - 1))
        return left

    assert client.transact(buy) == 5
    assert calls == [9, 5]
    assert client.get("stock") == b"4"


@pytest.mark.parametrize("change", ["set a/1", "set a/3", "delete a/1", "delete b", "set b", "set c", "again a/1"])
def test_any_change_to_the_read_set_is_a_conflict(client, change):
    """c is absent at first."""
    client.set_many({"a/1": "", "a/2": "", "b": "", "d": ""})
    calls = []

    def function(t):
        assert [entry.key for entry in t.range("a/")][1:2] == [b"a/2"] or change == "delete a/1"
        t.get("b")
        t.get("c")
        if not calls:
            what, name = change.split()
            if what != "set":
                client.delete(name)
            if what != "delete":
                client.set(name, "new")
        calls.append(1)
        t.set("d", "done")

    client.transact(function)
    assert len(calls) == 2


def test_reads_see_a_snapshot_and_their_own_writes(client):
    client.set_many({"a": "1", "b": "1", "c": "1"})

    def function(t):
        assert t.get("a") == b"1"
        if client.get("b") == b"1":
            client.txn([], [zraft.txn.put("a", "2"), zraft.txn.put("b", "2")])
            assert t.get("b") == b"1"
        t.set("x", "new")
        t.delete("c")
        assert (t.get("x"), t.get("c")) == (b"new", None)
        return list(t.range(""))

    with pytest.raises(AssertionError):  # raised by the second attempt, which sees a = 2
        client.transact(function)
    assert client.range("") == [(b"a", b"2"), (b"b", b"2"), (b"c", b"1")]
    client.set("a", "1")
    assert client.transact(function) == [(b"a", b"1"), (b"b", b"2"), (b"x", b"new")]
    assert client.range("") == [(b"a", b"1"), (b"b", b"2"), (b"x", b"new")]


@pytest.mark.parametrize(
    ("read", "results"),
    [
        (lambda t: t.get("b"), [None, b"new"]),
        (lambda t: t.get_many(["b", "d"]), [[None, None], [b"new", None]]),
        (lambda t: t.range("b"), [[], [(b"b", b"new")]]),
    ],
    ids=["get", "get_many", "range"],
)
def test_the_snapshot_of_a_store_that_was_never_written_stays_empty(client, read, results):
    """Its revision is 0."""
    seen = []

    def function(t):
        t.get("a")
        if not seen:
            client.set("b", "new")
        seen.append(read(t))
        t.set("c", "done")

    client.transact(function)
    assert seen == results and client.get("c") == b"done"


def test_a_read_only_transaction_sends_no_write(node, client):
    assert client.transact(lambda t: t.get("a")) is None
    assert {item[1] for item in node.items} <= {RequestKind.READ, RequestKind.READ_IN_TERM}


@pytest.mark.thorough
def test_persistent_conflicts_raise_unavailable_at_the_deadline(client):
    calls = []

    def function(t):
        t.get("a")
        client.set("a", "")
        t.set("b", "")
        calls.append(1)
        if len(calls) == 3:
            time.sleep(1.0)

    with pytest.raises(zraft.Unavailable, match=facts("conflicts ... nothing was written")):
        client.transact(function, timeout=1.0)
    assert len(calls) == 3
    assert client.get("b") is None


@pytest.mark.parametrize("first_failure", ["conflict", "compaction"])
def test_an_outage_during_a_retry_is_not_blamed_on_conflicts(node, client, first_failure):
    calls = []

    def function(t):
        calls.append(1)
        if len(calls) == 2:
            node.stop()
        t.get("a")
        if first_failure == "compaction":
            raise zraft.RevisionCompacted(7)
        client.set("a", "")
        t.set("b", "")

    with pytest.raises(zraft.Unavailable) as caught:
        client.transact(function, timeout=1.0)
    cause, *history = str(caught.value).split(" (earlier conflicts ")
    assert mentions(cause, "get: timed out") and "conflict" not in cause
    assert history == (["with other writers: 1); nothing was written"] if first_failure == "conflict" else [])


def test_persistent_compaction_errors_are_raised_at_the_deadline(node, client):
    def read(t):
        raise zraft.RevisionCompacted(7)

    async def read_in_loop(t):
        await asyncio.sleep(0)
        raise zraft.RevisionCompacted(7)

    async def main():
        async with zraft.AsyncClient([node.endpoint]) as client:
            await client.transact(read_in_loop, timeout=0.1)

    with pytest.raises(zraft.RevisionCompacted):
        client.transact(read, timeout=0.1)
    with pytest.raises(zraft.RevisionCompacted):
        asyncio.run(main())


def test_a_function_that_raises_writes_nothing(client):
    def function(t):
        t.set("a", "")
        raise KeyError

    with pytest.raises(KeyError):
        client.transact(function)
    assert client.get("a") is None


def test_competing_threads_lose_no_update(client):
    def add(t):
        t.set("sum", str(int(t.get("sum") or b"0") + 1))

    threads = [threading.Thread(target=lambda: [client.transact(add) for _ in range(25)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert client.get("sum") == b"100"


async def test_competing_tasks_lose_no_update(node):
    async with zraft.AsyncClient([node.endpoint]) as client:

        async def add(t):
            total = int(await t.get("sum") or b"0") + len(await t.range("x")) + 1
            t.set("sum", str(total))
            return total

        totals = await asyncio.gather(*(client.transact(add) for _ in range(10)))
        assert sorted(totals) == list(range(1, 11))
        await client.set_many({f"{number}": "v" for number in range(1000)})
        assert await client.get_many(["0", "999", "x"]) == [b"v", b"v", None]


@pytest.mark.usefixtures("stall_free_clock")
def test_get_many_and_set_many_share_frames(node, client):
    values = {f"{number}": f"{number}" for number in range(2000)}
    client.set_many(values)
    assert client.get_many([*values, "x"]) == [*(value.encode() for value in values.values()), None]
    assert node.frames < 40
    assert client.get_many([]) == []
    with pytest.raises(TypeError, match=facts("list ... key")):
        client.get_many("12")
    node.intercept = lambda item: FakeNode.DROP
    with pytest.raises(zraft.Unavailable):
        client.get_many(["1", "2"], timeout=0.1)
    with pytest.raises(zraft.OutcomeUnknown):
        client.set_many({"1": "", "2": ""}, timeout=0.1)


@pytest.mark.parametrize("prefix", ["", "app/"])
@pytest.mark.parametrize(("changed", "attempts"), [("present", 2), ("absent", 2), ("written", 1), ("unread", 1)])
def test_get_many_sees_own_writes_and_conflicts_on_what_it_has_read(client, prefix, changed, attempts):
    client.set_many({f"{prefix}{name}": "old" for name in ("present", "written", "deleted")})
    seen = []

    def function(t):
        t.set("written", "own")
        t.delete("deleted")
        seen.append(t.get_many(iter(["present", "absent", "written", b"deleted", "present"])))
        assert (t.get_many([]), t.get_many(["written"])) == ([], [b"own"])
        if len(seen) == 1:
            client.set(prefix + changed, "new")

    (client.namespace(prefix) if prefix else client).transact(function)
    assert seen[0] == [b"old", None, b"own", None, b"old"] and len(seen) == attempts


@pytest.mark.usefixtures("stall_free_clock")
@pytest.mark.parametrize("is_first_read", [True, False])
async def test_get_many_in_a_transaction_sends_one_frame(node, is_first_read):
    values = {f"{number}": b"%d" % number for number in range(100)}

    async def function(t):
        if not is_first_read:
            await t.get("0")
            await client.set_many({"99": "later", "absent": "later"})
        frames = node.frames
        return await t.get_many([*values, "absent"]), node.frames - frames

    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.set_many(values)
        assert await client.transact(function) == ([*values.values(), None], 1)
        with pytest.raises(TypeError, match=facts("list ... key")):
            await client.transact(lambda t: t.get_many("12"))


@pytest.mark.parametrize("read", [lambda t, keys: list(map(t.get, keys)), zraft.Transaction.get_many])
def test_reading_more_than_128_keys_is_rejected(client, read):
    def function(t):
        read(t, map(str, range(129)))
        t.set("a", "")

    with pytest.raises(zraft.InvalidRequest, match="at most 128"):
        client.transact(function)
    assert client.txn([key("a").version == 0]).succeeded
