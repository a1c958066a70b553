"""Transactions with reads at past revisions, whose errors and sizes count only in the branches that are taken."""

import pytest

from tests.unit.etcd.memory_client import call, with_api
from zraft import Entries
from zraft.errors import InvalidRequest, PermissionDenied
from zraft.etcd.errors import EtcdError
from zraft.protocol.kinds import RequestKind
from zraft.protocol.limits import MAX_RESPONSE_BYTES
from zraft.protocol.permissions import Permissions

FUTURE = "required revision is a future revision"
FAILING = {"request_range": {"key": b"a", "revision": 99}}
DELETE_ALL = {"request_delete_range": {"key": b"\0", "range_end": b"\0"}}
PUT = {"request_put": {"key": b"written", "value": b"2"}}
IS_ONE = [{"key": b"a", "target": "VALUE", "value": b"1"}]
IS_TWO = [{"key": b"a", "target": "VALUE", "value": b"2"}]


def nested(**fields):
    return {"request_txn": fields}


async def large_read(client, count):
    """Write `count` values of 128 KiB, and return a read of them at the current revision."""
    for number in range(count):
        await client.set(f"large/{number}", bytes(128 * 1024))
    return {"request_range": {"key": b"large/", "range_end": b"large0", "revision": await client.revision()}}


def intercept(client, around):
    execute = client._execute
    client._execute = lambda step, *_: around(execute, step)


def record_values(client):
    """Return a list that receives the size of each value that the client reads."""
    sizes = []

    async def around(execute, step):
        if isinstance(result := await execute(step), Entries):
            sizes.extend(len(each.value) for each in result)
        return result

    intercept(client, around)
    return sizes


@pytest.mark.parametrize(
    "operations",
    [
        [PUT, FAILING],
        [DELETE_ALL, FAILING, FAILING],
        [PUT, nested(success=[FAILING, FAILING])],
        [PUT, nested(compare=IS_TWO, failure=[nested(compare=IS_ONE, success=[FAILING])])],
    ],
)
@with_api
async def test_a_failing_read_counts_only_if_it_is_executed(client, api, operations):
    revision = await client.set("a", "1")
    with pytest.raises(EtcdError, match=FUTURE):
        await call(api, "kv/txn", compare=IS_ONE, success=operations)
    assert await client.revision() == revision
    response = await call(api, "kv/txn", compare=IS_TWO, success=operations, failure=[PUT])
    assert (response.succeeded, response.header.revision) == (False, revision + 1)
    assert [each.response_put.header.revision for each in response.responses] == [revision + 1]


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("compare, branch", [(IS_ONE, "failure"), (IS_TWO, "success")])
@with_api
async def test_nothing_is_applied_if_a_concurrent_write_leads_to_the_failing_read(
    client, api, compare, branch, is_nested
):
    async def around(execute, step):
        if getattr(step, "kind", None) is RequestKind.COMMAND:
            await client.set("a", "2")
        return await execute(step)

    await call(api, "kv/put", key=b"a", value=b"1")
    intercept(client, around)
    request = {"compare": compare, "success": [PUT], "failure": [PUT], branch: [PUT, FAILING]}
    if is_nested:
        request = {"success": [PUT, nested(compare=compare, **{branch: [FAILING]})]}
    with pytest.raises(EtcdError, match=FUTURE):
        await call(api, "kv/txn", **request)
    assert await client.get("written") is None


@with_api
async def test_a_transaction_whose_branch_keeps_changing_times_out(client, api):
    async def around(execute, step):
        if getattr(step, "kind", None) is RequestKind.COMMAND:
            await client.set("a", "1" if await client.get("a") == b"2" else "2")
        return await execute(step)

    await call(api, "kv/put", key=b"a", value=b"1")
    read = await large_read(client, 1)
    intercept(client, around)
    client._timeout = 0
    with pytest.raises(EtcdError, match="request timed out"):
        await call(api, "kv/txn", compare=IS_ONE, success=[PUT, read], failure=[PUT, read, read])
    assert await client.get("written") is None


@with_api
async def test_many_conditions_fit_into_the_nesting_limit(client, api):
    revision = await client.set("a", "1")
    small = {"request_range": {"key": b"a", "revision": revision}}
    some = [nested(compare=IS_ONE * 8, failure=[FAILING]), nested(compare=IS_TWO, success=[small])] * 20
    response = await call(api, "kv/txn", success=[PUT, *some])
    assert [each.response_txn.succeeded for each in response.responses[1:]] == [True, False] * 20


@pytest.mark.parametrize("options", [{}, {"sort_target": "MOD"}])
@with_api
async def test_a_large_read_is_fetched_only_in_the_taken_branch(client, api, options):
    read = await large_read(client, 8)
    read["request_range"] |= options
    await client.set("large/0", "newer")
    sizes = record_values(client)
    assert (await call(api, "kv/txn", success=[PUT], failure=[read] * 64)).succeeded
    assert len(sizes) <= 1
    response = await call(api, "kv/txn", success=[DELETE_ALL, read], failure=[FAILING])
    assert [len(each.value) for each in response.responses[1].response_range.kvs] == [128 * 1024] * 8


@with_api
async def test_a_read_that_just_exceeds_one_page_is_complete(client, api):
    for key in "abc":
        revision = await client.set(key, bytes(30_000))
    read = {"request_range": {"key": b"a", "range_end": b"z", "revision": revision}}
    assert len((await call(api, "kv/txn", success=[read])).responses[0].response_range.kvs) == 3


@pytest.mark.parametrize("count, repeats", [(80, 1), (8, 5), (0, 100)])
@with_api
async def test_old_reads_obey_the_size_limit(client, api, count, repeats):
    await client.set("large/small", bytes(60_000))
    read = await large_read(client, count)
    sizes = record_values(client)
    with pytest.raises(EtcdError, match="request is too large"):
        await call(api, "kv/txn", success=[PUT, *[read] * repeats])
    assert sum(sizes) < 1.5 * MAX_RESPONSE_BYTES
    assert await client.get("written") is None


@with_api
async def test_a_restricted_identity_gets_the_error_of_its_read(client, api):
    async def around(execute, step):
        try:
            return await execute(step._replace(body=Permissions("team", (), (b"a",)).header + step.body))
        except InvalidRequest as error:
            raise PermissionDenied(str(error)) from None

    old = (await call(api, "kv/put", key=b"a")).header.revision
    await client.compact_history(await client.set("a", "1"))
    intercept(client, around)
    read = {"request_range": {"key": b"a", "revision": old}}
    with pytest.raises(EtcdError, match="has been compacted"):
        await call(api, "kv/txn", success=[read])
    assert (await call(api, "kv/txn", failure=[read])).succeeded
    with pytest.raises(EtcdError, match="permission denied"):  # as in etcd, whichever branch is taken
        await call(api, "kv/txn", failure=[{"request_range": {"key": b"b", "revision": old + 1}}])
