"""Reads with all their options, against the real state machine; and how ranges are read page by page."""

import pytest

import zraft
from tests.wording import facts
from zraft.client.attempt import Attempt
from zraft.client.pages import read_pages
from zraft.client.values import Entries, KeyValue
from zraft.errors import FutureRevision, RevisionCompacted
from zraft.protocol.codec import decode_query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.txn_schema import Read
from zraft.protocol.wire.clients import ResponseStatus
from zraft.txn import between, entry, key

pytestmark = pytest.mark.slow


@pytest.fixture
def client(node):
    """A client whose store has the keys a, b, c and d, with revisions 2, 3, 4 and 6 and values 2, 3, 4 and 5."""
    with zraft.Client([node.endpoint]) as client:
        for name, value in zip("abcdd", "23405", strict=True):
            client.set(name, value)
        yield client


def keys(entries):
    return "".join(entry.key.decode() for entry in entries)


def test_ranges(client):
    everything = client.range("")
    assert (keys(everything), everything.total, everything.more, everything.revision) == ("abcd", 4, False, 5)
    assert keys(client.range("", descending=True)) == "dcba"
    assert keys(client.range(between("b", "d"))) == "bc"
    assert keys(client.range(key("b"))) == "b"
    first = client.range("", limit=3)
    assert (keys(first), first.total, first.more) == ("abc", 4, True)
    count = client.range("", limit=0)
    assert (count, count.total) == ([], 4)
    assert keys(client.range("", order=entry.version, descending=True, limit=1)) == "d"
    assert keys(client.range("", where=[entry.mod_revision > 2, entry.value < "5"])) == "c"
    assert client.range("a", keys_only=True) == [(b"a", b"")]
    with pytest.raises(zraft.InvalidRequest, match=facts("range: ... limit ... negative")):
        client.range("", limit=-1)


def test_old_revisions_can_be_read_until_they_are_compacted(client):
    assert client.get("d", revision=4) == b"0"
    assert client.get("d", revision=3) is None
    assert keys(client.range("", revision=2)) == "ab"
    assert client.get_entry("d", revision=4) == (b"d", b"0")
    with pytest.raises(zraft.FutureRevision, match=facts("future ... 5")):
        client.get("d", revision=6)
    assert client.compact_history(4) == 5
    assert client.get("d", revision=4) == b"0"
    with pytest.raises(zraft.RevisionCompacted, match="before 4") as caught:
        client.get("d", revision=3)
    assert caught.value.since == 4
    with pytest.raises(zraft.Compacted):
        client.compact_history(4)


def test_an_entry_has_its_lease(client):
    lease = client.grant_lease(10)
    client.set("a", "x", lease=lease)
    found = client.get_entry("a")
    assert found.lease == client.range("a")[0].lease == lease.id


def test_a_stale_read_needs_no_leader(node, client):
    node.intercept = lambda item: None if item[1] == RequestKind.READ_HERE else (ResponseStatus.NOT_LEADER, b"")
    assert client.get("a", stale=True) == b"2"
    assert keys(client.range("", stale=True)) == "abcd"
    with pytest.raises(zraft.Unavailable):
        client.get("a", timeout=0.2)


def test_deletes(client):
    assert client.delete("a", expected="3") is False
    assert client.delete("a", expected="2") is True
    assert client.delete("a", expected="2") is False
    client.set("dd", "")
    assert client.delete_prefix("d") == 2
    assert keys(client.range("")) == "bc"


async def test_the_async_client_supports_read_options(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.set("a", "1")
        await client.set("a", "2")
        assert await client.get("a", revision=1) == b"1"
        assert (await client.range("", limit=0)).total == 1


# ---- pages -------------------------------------------------------------------------------------------------------


def page(names, more, revision=9):
    return Entries([KeyValue(name.encode(), b"", 1, 1, 1) for name in names], 7, more, revision)


def asked(request):
    """The revision and the range of a request."""
    _, (revision, _, read) = decode_query(request.body)
    return revision, read


def test_later_pages_use_the_revision_of_the_first():
    plan = read_pages(Read(b"a", b"x", limit=5))
    assert asked(next(plan)) == (0, Read(b"a", b"x", limit=5))
    assert asked(plan.send(page("abc", True))) == (9, Read(b"c\0", b"x", limit=2))
    with pytest.raises(StopIteration) as end:
        plan.send(page("de", True, revision=12))
    found = end.value.value
    assert (keys(found), found.total, found.more, found.revision) == ("abcde", 7, True, 9)


def test_a_descending_range_continues_before_the_last_key():
    plan = read_pages(Read(b"a", None, descending=True))
    next(plan)
    assert asked(plan.send(page("zy", True)))[1][:2] == (b"a", b"y")


def test_a_requested_revision_is_not_replaced_after_a_compaction():
    plan = read_pages(Read(b"a", None), revision=9)
    next(plan)
    plan.send(page("a", True))
    with pytest.raises(RevisionCompacted):
        plan.throw(RevisionCompacted(11))


def test_a_transaction_never_mixes_reads_of_different_revisions():
    """A read-only transaction has no commit that would detect the mix."""
    attempt = Attempt()
    first, second = attempt._range("a"), attempt._range("b")
    next(first)
    with pytest.raises(StopIteration):
        first.send(page("a", False))
    assert asked(next(second))[0] == 9
    with pytest.raises(RevisionCompacted):
        second.throw(RevisionCompacted(11))


def test_a_stale_read_restarts_after_failover_to_a_lagging_node():
    plan = read_pages(Read(b"a", None), stale=True)
    next(plan)
    assert asked(plan.send(page("a", True)))[0] == 9
    assert asked(plan.throw(FutureRevision(7))) == (0, Read(b"a", None, limit=4096))
    with pytest.raises(StopIteration) as end:
        plan.send(page("ab", False, revision=7))
    assert (keys(end.value.value), end.value.value.revision) == ("ab", 7)
    plan = read_pages(Read(b"a", None), revision=9, stale=True)
    next(plan)
    with pytest.raises(FutureRevision):
        plan.throw(FutureRevision(7))


def test_pages_get_smaller_on_a_slow_connection_and_larger_again():
    times = iter([0.0, 0.6, 1.0, 1.6, 2.0, 2.1, 3.0, 3.1, 4.0, 4.1, 5.0])
    plan = read_pages(Read(b"a", None), clock=lambda: next(times))
    bodies = [next(plan).body, *(plan.send(page("b", True)).body for _ in range(5))]
    sizes = [decode_query(body)[1][1] for body in bodies]
    assert [size // 1024 for size in sizes] == [1024, 512, 256, 512, 1024, 1024]


def test_errors_name_the_calling_method():
    one, several = [next(read_pages(Read(b"a", end))).name for end in (b"a\0", b"b")]
    assert (one, several) == ("get", "range")
