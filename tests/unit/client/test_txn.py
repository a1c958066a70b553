"""Transactions, end to end."""

import asyncio

import pytest

import zraft
from tests.wording import facts
from zraft import txn
from zraft.client.txn import deferred, transaction
from zraft.protocol.codec import Op
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.txn import between, delete, entry, get, key, prefix, put


def test_exactly_one_branch_is_executed(client):
    def buy(who):
        return client.txn(
            [key("stock/42").value == "1", key("order/7").version == 0],
            then=[put("order/7", who), delete("stock/42")],
            otherwise=[get("order/7"), get("stock/42")],
        )

    client.set("stock/42", "1")
    assert buy("alice") == (True, [None, 1], 2)
    assert buy("bob") == (False, [b"alice", None], 2)
    assert client.range("") == [(b"order/7", b"alice")]


def test_each_operation_returns_its_result(client):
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
    assert revision == 4
    replaced, nothing, deleted, none, nested, page, everything = results
    assert (replaced, replaced.mod_revision, replaced.lease) == ((b"a", b"aa"), 1, 0)
    assert nothing is None
    assert deleted == [(b"b", b"bb"), (b"c", b"cc")]
    assert none == 0
    assert nested == (True, [b"new", None], 4)  # comparisons see the old state, operations the current one
    assert (page, page.total, page.more, page.revision) == ([(b"d", b"")], 2, True, 4)
    assert (everything, everything.total, everything.more) == ([(b"a", b"new")], 1, False)


@pytest.mark.slow
def test_comparisons(client):
    client.set("a", "1")
    client.set("b", "2")
    client.set("b", "3")
    true = [
        key("a").value == b"1", key("a").value != "2", key("b").value > "1", key("a").value < "2",
        key("b").version == 2, key("b").create_revision == 2, key("b").mod_revision > 2, key("b").lease == 0,
        prefix("").count == 2, prefix("").version > 0, between("b").count == 1, between("b", "c").version == 2,
        key("x").version == 0, key("x").mod_revision < 1,
    ]  # fmt: skip
    false = [key("x").value == "1", key("x").value != "1", prefix("").version == 2, key("a").version > 1]
    assert client.txn(true).succeeded
    assert [client.txn([one]).succeeded for one in true] == [True] * len(true)
    assert [client.txn([one]).succeeded for one in false] == [False] * len(false)


def test_where_filters_a_range(client):
    for name in "aabbbc":
        client.set(name, "v")
    (found,) = client.txn([], [txn.range("", where=[entry.version > 1, entry.mod_revision < 5], limit=9)]).results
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
        ([], put("a", "1"), "txn: ... list of operations ... not Put"),
        ([], [key("a").version == 0], "txn: ... list of operations ... not Comparison"),
        (["a"], [], "txn: ... list of comparisons ... not str"),
    ],
)
def test_arguments_of_the_wrong_type_are_rejected(compare, then, error):
    with pytest.raises(TypeError, match=facts(error)):
        txn.txn(compare, then)


def test_a_comparison_has_no_truth_value():
    """Otherwise `a and b` would silently drop `a`."""
    with pytest.raises(TypeError, match=facts("combine comparisons ... list")):
        [key("a").version == 0 and key("b").version == 0]
    with pytest.raises(TypeError, match=facts("int ... str")):
        key("a").version == "0"  # noqa: B015
    assert repr(key("a").version == 0) == "Keys(b'a', b'a\\x00').version == 0"


def test_an_unencodable_number_is_rejected_immediately():
    """Otherwise it would crash the client's thread during encoding."""
    for attribute in (key("a").version, key("a").lease, txn.entry.mod_revision):
        for number in (2**64, -(2**63) - 1):
            with pytest.raises(zraft.InvalidRequest, match=facts(f"int ... {-(2**63)} ... {2**64 - 1}")):
                attribute > number  # noqa: B015
    with pytest.raises(zraft.InvalidRequest, match=facts("`limit` ... at most")):
        txn.range("a", limit=10**30)


@pytest.mark.parametrize(
    ("operations", "why"),
    [
        ([put("a", "1"), put("a", "2")], "put .*key twice"),
        ([put("a", "1"), delete(prefix(""))], "put and delete it"),
        ([get("a")] * 129, "at most 128 elements"),
        ([txn.range("", order=entry.value)], "sorted .*field 1"),
    ],
)
def test_an_invalid_transaction_is_not_sent(operations, why, node, client):
    with pytest.raises(zraft.InvalidRequest, match=f"txn: .*{why}"):
        client.txn([], then=operations)
    assert node.items == []


def test_a_missing_key_or_lease_aborts_the_transaction(client):
    with pytest.raises(zraft.KeyNotFound, match=facts("key b'a'")):
        client.txn([], [put("b", "1"), put("a")])
    with pytest.raises(zraft.LeaseNotFound, match="lease 7"):
        client.txn([], [put("b", "1", lease=7)])
    assert client.get("b") is None


@pytest.mark.slow
async def test_concurrent_async_transactions_are_batched(store, node):
    async with zraft.AsyncClient([node.endpoint]) as client:

        async def add(number):
            done = await client.txn([key(f"{number}").version == 0], [put(f"{number}", "v")])
            await client.set("plain", "v")
            return done.revision

        revisions = await asyncio.gather(*(add(number) for number in range(300)))
        assert len(set(revisions)) == 300
        assert store.machine.revision == 600
        # Concurrent transactions share a log entry.
        assert sum(item[1] == RequestKind.COMMAND for item in node.items) < 20


def put_something():
    return transaction(txn.txn(then=[put("a", "1")]))


def test_puts_and_transactions_share_a_batch_that_may_use_leases(script):
    script.set()
    script.submit(put_something())
    script.submit(put_something())
    script.set()
    kinds = [(attempt.kind, attempt.command[3]) for attempt in script.sent()]
    assert kinds == [(RequestKind.COMMAND, Op.BATCH)]


def test_a_rejection_does_not_settle_an_earlier_attempt(script):
    """The previous leader may have appended the first attempt, which can still be committed."""
    outcome = script.submit(put_something())
    script.response(script.next_attempt(), ResponseStatus.UNKNOWN)
    script.response(script.next_attempt(), ResponseStatus.INVALID, b"no request of kind 1 in this version")
    assert type(outcome.error) is zraft.OutcomeUnknown
    assert "runs an older version" in str(outcome.error)


@pytest.mark.parametrize("field", ["create_revision", "mod_revision", "version", "lease", "count"])
def test_inclusive_comparisons_agree_with_python(client, field):
    client.set("a", "1", lease=client.grant_lease(60, -(2**63)).id)
    actual = 1 if field == "count" else getattr(client.get_entry("a"), field)
    attribute = getattr(key("a"), field)
    highest = 2**63 - 1 if field == "lease" else 2**64 - 1
    for operand in {-(2**63), max(actual - 1, -(2**63)), actual, actual + 1, highest}:
        assert client.txn([attribute <= operand]).succeeded == (actual <= operand)
        assert client.txn([attribute >= operand]).succeeded == (actual >= operand)


def test_inclusive_comparisons_need_numbers():
    with pytest.raises(TypeError, match="a value cannot be compared with <= or >="):
        _ = key("a").value >= "1"
    with pytest.raises(TypeError, match="not bool"):
        _ = key("a").version <= True
    with pytest.raises(zraft.InvalidRequest, match="numeric attribute"):
        _ = key("a").version >= 2**64


@pytest.mark.slow
@pytest.mark.parametrize("innermost", [get("k"), put("k", "v"), deferred(lambda scope: put("k", "v"))])
@pytest.mark.parametrize("branch", ["then", "otherwise"])
def test_nesting_beyond_the_limit_is_an_invalid_request_at_any_depth(client, innermost, branch):
    levels = [innermost]
    for _ in range(2000):
        levels.append(txn.txn(**{branch: [levels[-1], get("k")]}))
    for each in (client, client.namespace("a/")):
        assert each.txn([], [levels[7]]).succeeded
        for operation in (levels[8], levels[-1]):
            with pytest.raises(zraft.InvalidRequest, match="nested at most 8 deep"):
                each.txn([], [operation])
