"""Transactions, from what users write to what they get. The first change has revision 2, from feature level 2 on."""

import asyncio

import pytest

import zraft
from tests.unit.client.fake_node import Store
from zraft import txn
from zraft.client.txn import transaction
from zraft.statemachine.codec import Op
from zraft.txn import between, delete, entry, get, key, prefix, put
from zraft.wire import ReplyStatus, RequestKind


def test_either_all_of_one_list_or_all_of_the_other(client):
    def buy(who):
        return client.txn(
            [key("stock/42").value == "1", key("order/7").version == 0],
            then=[put("order/7", who), delete("stock/42")],
            otherwise=[get("order/7"), get("stock/42")],
        )

    client.set("stock/42", "1")
    assert buy("alice") == (True, [None, 1], 3)
    assert buy("bob") == (False, [b"alice", None], 3)
    assert client.range("") == [(b"order/7", b"alice")]


def test_what_each_operation_answers(client):
    for name in "abc":
        client.set(name, name * 2)
    succeeded, results, revision = client.txn(
        [],
        then=[
            put("a", "new", previous=True),
            put("d", "new", previous=True),
            delete(between("b", "d"), previous=True),
            delete("x"),
            txn.txn([key("c").version == 1], then=[get("a"), get("c")]),
            txn.range("", limit=1, order=entry.create_revision, descending=True, keys_only=True),
            txn.range(prefix("a")),
        ],
    )
    assert succeeded
    assert revision == 5
    replaced, nothing, deleted, none, nested, page, everything = results
    assert (replaced, replaced.mod_revision, replaced.lease) == ((b"a", b"aa"), 2, 0)
    assert nothing is None
    assert deleted == [(b"b", b"bb"), (b"c", b"cc")]
    assert none == 0
    assert nested == (True, [b"new", None], 5)  # comparisons see the keys before, operations those that are there now
    assert (page, page.total, page.more, page.revision) == ([(b"d", b"")], 2, True, 5)
    assert (everything, everything.total, everything.more) == ([(b"a", b"new")], 1, False)


def test_comparisons(client):
    client.set("a", "1")
    client.set("b", "2")
    client.set("b", "3")
    true = [
        key("a").value == b"1", key("a").value != "2", key("b").value > "1", key("a").value < "2",
        key("b").version == 2, key("b").create_revision == 3, key("b").mod_revision > 3, key("b").lease == 0,
        prefix("").count == 2, prefix("").version > 0, between("b").count == 1, between("b", "c").version == 2,
        key("x").version == 0, key("x").mod_revision < 1,
    ]  # fmt: skip
    false = [key("x").value == "1", key("x").value != "1", prefix("").version == 2, key("a").version > 1]
    assert client.txn(true).succeeded
    assert [client.txn([one]).succeeded for one in true] == [True] * len(true)
    assert [client.txn([one]).succeeded for one in false] == [False] * len(false)


def test_filters_of_a_range(client):
    for name in "aabbbc":
        client.set(name, "v")
    (found,) = client.txn([], [txn.range("", where=[entry.version > 1, entry.mod_revision < 6], limit=9)]).results
    assert (found, found.total, found.more) == ([(b"a", b"v")], 3, False)
    with pytest.raises(zraft.InvalidRequest, match="entry.version > 1"):
        txn.range("", where=[key("a").version > 1])
    with pytest.raises(zraft.InvalidRequest, match="entry.version > 1"):
        txn.range("", where=["version > 1"])
    with pytest.raises(TypeError, match="such as `entry.version`"):
        txn.range("", order="version")


@pytest.mark.parametrize(
    ("compare", "then", "error"),
    [
        ([], put("a", "1"), "txn: expected a list of operations, such as put, not Put"),
        ([], [key("a").version == 0], "txn: expected a list of operations, such as put, not Comparison"),
        (["a"], [], "txn: expected a list of comparisons, such as key\\('a'\\).version == 0, not str"),
    ],
)
def test_what_is_no_part_of_a_transaction(compare, then, error):
    with pytest.raises(TypeError, match=error):
        txn.txn(compare, then)


def test_comparisons_cannot_be_joined_by_python():
    """`a and b` would be b alone."""
    with pytest.raises(TypeError, match="put several into a list"):
        [key("a").version == 0 and key("b").version == 0]
    with pytest.raises(TypeError, match="compared with an int, not str"):
        key("a").version == "0"  # noqa: B015
    assert repr(key("a").version == 0) == "Keys(b'a', b'a\\x00').version == 0"


def test_a_number_that_no_frame_can_carry_is_refused_at_once():
    """Later it would end the client's thread."""
    for attribute in (key("a").version, key("a").lease, txn.entry.mod_revision):
        for number in (2**64, -(2**63) - 1):
            with pytest.raises(zraft.InvalidRequest, match="compared with an int from -9223372036854775808 to 1844674"):
                attribute > number  # noqa: B015
    with pytest.raises(zraft.InvalidRequest, match="`limit` is at most"):
        txn.range("a", limit=10**30)


@pytest.mark.parametrize(
    ("operations", "why"),
    [
        ([put("a", "1"), put("a", "2")], "cannot put a key twice"),
        ([put("a", "1"), delete(prefix(""))], "put and delete it"),
        ([get("a")] * 129, "at most 128 elements"),
        ([txn.range("", order=entry.value)], "cannot be sorted by field 1"),
    ],
)
def test_what_no_node_would_take_is_not_sent(operations, why, node, client):
    with pytest.raises(zraft.InvalidRequest, match=f"txn: .*{why}"):
        client.txn([], then=operations)
    assert node.items == []


def test_a_value_that_cannot_stay(client):
    with pytest.raises(zraft.KeyNotFound, match="key b'a' is absent"):
        client.txn([], [put("b", "1"), put("a", None)])
    with pytest.raises(zraft.LeaseNotFound, match="lease 7 has expired, was revoked or never existed"):
        client.txn([], [put("b", "1", lease=7)])
    assert client.get("b") is None


@pytest.mark.parametrize("store", [Store(level=1)])
def test_a_node_that_is_too_old_is_named(node, client):
    client.set("a", "1")
    with pytest.raises(zraft.Unsupported, match=f"txn: {node.endpoint} runs an older version.*: upgrade it"):
        client.txn([], [put("a", "2")])
    node.intercept = lambda item: (
        (ReplyStatus.REFUSED, b"n3 runs an older version") if item[1] == RequestKind.COMMAND else None
    )
    with pytest.raises(zraft.Unsupported, match="txn: n3 runs an older version"):
        client.txn([], [put("a", "2")])
    assert client.get("a") == b"1"


async def test_the_same_for_asyncio_many_at_once(store, node):
    async with zraft.AsyncClient([node.endpoint]) as client:

        async def add(number):
            done = await client.txn([key(f"{number}").version == 0], [put(f"{number}", "v")])
            await client.set("plain", "v")
            return done.revision

        revisions = await asyncio.gather(*(add(number) for number in range(300)))
        assert len(set(revisions)) == 300
        assert store.machine.revision == 601
        # Those that wait together go as one entry of the log.
        assert sum(item[1] == RequestKind.COMMAND for item in node.items) < 20


def put_something():
    return transaction(txn.txn(then=[put("a", "1")]))


def test_old_nodes_are_not_sent_new_commands_among_others(script):
    """They would refuse them all."""
    script.set()
    script.submit(put_something())
    script.submit(put_something())
    script.set()
    kinds = [(copy.kind, copy.command[3]) for copy in script.sent()]
    assert kinds == [(RequestKind.WRITE, Op.SET), (RequestKind.COMMAND, Op.BATCH), (RequestKind.WRITE, Op.SET)]


def test_a_refusal_says_nothing_of_an_earlier_copy(script):
    """Another leader refuses what the last one may have appended, and may still commit."""
    outcome = script.submit(put_something())
    script.reply(script.next_copy(), ReplyStatus.UNKNOWN)
    script.reply(script.next_copy(), ReplyStatus.REFUSED, b"n3 runs an older version")
    assert type(outcome.error) is zraft.OutcomeUnknown
    assert "n3 runs an older version" in str(outcome.error)
