"""Transactions with reads at past revisions, whose errors and sizes count only in the branches that are taken."""

import pytest

from tests.unit.etcd.memory_client import call, with_api
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied
from zraft.etcd.errors import Code, EtcdError
from zraft.etcd.rows import Rows
from zraft.protocol.kinds import RequestKind
from zraft.protocol.limits import MAX_NESTING, MAX_RESPONSE_BYTES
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
        if isinstance(result := await execute(step), Rows):
            sizes.extend(len(value or b"") for _, value, *_ in result)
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


async def run_while_the_branch_keeps_changing(client, api):
    async def around(execute, step):
        if getattr(step, "kind", None) is RequestKind.COMMAND:
            await client.set("a", "1" if await client.get("a") == b"2" else "2")
        return await execute(step)

    await call(api, "kv/put", key=b"a", value=b"1")
    read = await large_read(client, 1)
    intercept(client, around)
    return await call(api, "kv/txn", compare=IS_ONE, success=[PUT, read], failure=[PUT, read, read])


@with_api
async def test_a_transaction_whose_branch_keeps_changing_is_applied_once(client, api):
    response = await run_while_the_branch_keeps_changing(client, api)
    assert [len(each.response_range.kvs) for each in response.responses] == [0, 1]
    assert (await client.get_entry("written")).version == 1


@with_api
async def test_a_transaction_is_not_repeated_after_the_timeout(client, api):
    client._timeout = 0
    with pytest.raises(EtcdError, match="request timed out"):
        await run_while_the_branch_keeps_changing(client, api)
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


def deeply_nested(read):
    request = {"compare": IS_ONE, "success": [PUT], "failure": [read]}
    for _ in range(MAX_NESTING - 1):
        request = {"success": [nested(**request)]}
    return request


def with_many_false_conditions(read):
    return {"success": [PUT, *[nested(compare=IS_TWO, success=[read])] * 20]}


def with_most_operations(read):
    return {"success": [PUT, *[nested(compare=IS_ONE * 60, failure=[read])] * 16]}


@pytest.mark.parametrize("options", [{}, {"sort_target": "MOD"}])
@pytest.mark.parametrize("build", [deeply_nested, with_many_false_conditions, with_most_operations])
@with_api
async def test_a_transaction_that_leaves_no_room_for_guards_still_runs(client, api, build, options):
    await client.set("a", "1")
    read = await large_read(client, 1)
    read["request_range"] |= options
    await call(api, "kv/txn", **build(read))
    assert (await client.get_entry("written")).version == 1


@with_api
async def test_a_transaction_is_rejected_if_it_has_no_room_for_the_guards_of_failing_reads(client, api):
    await client.set("a", "1")
    with pytest.raises(EtcdError) as raised:
        await call(api, "kv/txn", **with_many_false_conditions(FAILING))
    assert raised.value.code == Code.INVALID_ARGUMENT
    assert await client.get("written") is None


@with_api
async def test_a_guarded_transaction_is_not_repeated_after_an_unknown_outcome(client, api):
    async def around(execute, step):
        result = await execute(step)
        if getattr(step, "kind", None) is RequestKind.COMMAND and (await client.get_entry("written")).version == 1:
            raise OutcomeUnknown("the leader was lost")
        return result

    await call(api, "kv/put", key=b"a", value=b"1")
    intercept(client, around)
    with pytest.raises(EtcdError, match="request timed out"):
        await call(api, "kv/txn", compare=IS_ONE, success=[PUT], failure=[FAILING])
    assert (await client.get_entry("written")).version == 1


@pytest.mark.parametrize("changed", [b"a", b"b"])
@with_api
async def test_each_of_several_conditions_is_guarded(client, api, changed):
    async def around(execute, step):
        if getattr(step, "kind", None) is RequestKind.COMMAND:
            await client.set(changed, "2")
        return await execute(step)

    for key in (b"a", b"b"):
        await call(api, "kv/put", key=key, value=b"1")
    intercept(client, around)
    conditions = [nested(compare=[IS_ONE[0] | {"key": key}], failure=[FAILING]) for key in (b"a", b"b")]
    with pytest.raises(EtcdError, match=FUTURE):
        await call(api, "kv/txn", success=[PUT, *conditions])
    assert await client.get("written") is None


@with_api
async def test_a_read_of_more_entries_than_a_page_holds_is_complete(client, api, monkeypatch):
    monkeypatch.setattr("zraft.client.pages.PAGE_ENTRIES", 2)
    for key in "abc":
        revision = await client.set(key, "")
    read = {"request_range": {"key": b"a", "range_end": b"z", "revision": revision}}
    assert len((await call(api, "kv/txn", success=[read])).responses[0].response_range.kvs) == 3


@with_api
async def test_a_transaction_runs_if_only_its_guards_would_scan_too_many_keys(client, api, monkeypatch):
    read = await large_read(client, 3)
    monkeypatch.setattr("zraft.statemachine.capacity.MAX_SCANNED_KEYS", 5)
    monkeypatch.setattr("zraft.statemachine.write_set._FULL_CAPACITY.lookups", 5)
    all_exist = [{"key": b"large/", "range_end": b"large0", "target": "VERSION", "version": 1}]
    assert (await call(api, "kv/txn", compare=all_exist, success=[PUT], failure=[read])).succeeded


@with_api
async def test_a_guard_agrees_with_a_comparison_that_follows_a_write(client, api):
    await client.set("a", "1")
    overwrite = {"request_put": {"key": b"a", "value": b"2"}}
    response = await call(api, "kv/txn", success=[overwrite, nested(compare=IS_ONE, failure=[FAILING])])
    assert response.responses[1].response_txn.succeeded
