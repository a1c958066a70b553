"""`plain_update` must send and respond exactly like the general translation."""

from itertools import product

import pytest

from tests.unit.etcd.memory_client import call, with_api
from zraft.client import txn, writes
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.transactions import check, parts_of, plain_update, txn_response
from zraft.protocol.codec import pack_command
from zraft.protocol.limits import MAX_KEY_BYTES, MAX_VALUE_BYTES

GET = pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))


@pytest.mark.parametrize(("lease", "otherwise"), list(product([0, 7, -7], [[], [GET]])))
def test_it_equals_the_general_translation(lease, otherwise):
    targets = {pb.Compare.VERSION: "version", pb.Compare.CREATE: "create_revision", pb.Compare.MOD: "mod_revision"}
    for target, result, operand in product(targets, range(4), [0, 5, -(2**63), 2**63 - 1]):
        compare = pb.Compare(key=b"k", target=target, result=result, **{targets[target]: operand})
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"v", lease=lease))
        request = pb.TxnRequest(compare=[compare], success=[put], failure=otherwise)
        check(request)
        plain, general = plain_update(request), next(writes.commit("txn", txn.txn(*parts_of(request, {})), None))
        assert plain._replace(convert=None) == general._replace(convert=None)
        assert pack_command(1, 1, 0, plain.op, plain.arguments) == pack_command(1, 1, 0, general.op, general.arguments)
        failures = [((((b"k", b"v", 2, 3, 4, 5),), 1, False),), (((), 0, False),)] if otherwise else [()]
        for outcome in [(0, 9, True, ((None,),)), *((0, 9, False, each) for each in failures)]:
            expected = txn_response(general.convert(outcome), pb.ResponseHeader(revision=9))
            assert plain.convert(outcome).SerializeToString() == expected.SerializeToString()


def update(key=b"k", value=b"v"):
    put, get = {"request_put": {"key": key, "value": value}}, {"request_range": {"key": key}}
    return pb.TxnRequest(compare=[{"key": key}], success=[put], failure=[get])


def variants():
    """Yield requests that differ from a plain update in one respect."""
    yield from (update(key=b""), update(key=bytes(MAX_KEY_BYTES + 1)), update(value=bytes(MAX_VALUE_BYTES + 1)))
    for name, value in [("key", b"z"), ("range_end", b"z"), ("result", 9), *product(["target"], (3, 4, 9))]:
        setattr((request := update()).compare[0], name, value)
        yield request
    for name in ("prev_kv", "ignore_value", "ignore_lease"):
        setattr((request := update()).success[0].request_put, name, True)
        yield request
    for field in pb.RangeRequest.DESCRIPTOR.fields:
        value = b"z" if field.type == field.TYPE_BYTES else 1
        setattr((request := update()).failure[0].request_range, field.name, value)
        yield request
    for name in ("compare", "success", "failure"):
        getattr(request := update(), name).add()
        yield request
    for name in ("compare", "success"):
        (request := update()).ClearField(name)
        yield request
    for name in ("success", "failure"):
        getattr(request := update(), name)[0].request_delete_range.key = b"k"
        yield request


def test_anything_else_needs_the_general_path():
    assert plain_update(update(bytes(MAX_KEY_BYTES), bytes(MAX_VALUE_BYTES))) is not None
    assert [request for request in variants() if plain_update(request) is not None] == []


@with_api
async def test_the_api_uses_it_and_completes_the_header(client, api, monkeypatch):
    await call(api, "kv/put", key=b"k")
    expected = await api.txn(update())
    monkeypatch.delattr("zraft.etcd.api.parts_of")
    assert await api._run(api._plan_txn, update()) == expected
