"""Transactions that contain a failing read at an explicit revision."""

import asyncio

import pytest

from tests.unit.etcd.memory_client import MemoryClient, api_of
from zraft.etcd.errors import EtcdError
from zraft.etcd.rpc_pb2 import TxnRequest

OLD = {"request_range": {"key": b"a", "revision": 99}}
DELETE_ALL = {"request_delete_range": {"key": b"\0", "range_end": b"\0"}}
PUT = {"request_put": {"key": b"a", "value": b"2"}}


def do(**fields):
    async def run():
        client = MemoryClient()
        await client.set(b"", b"written by a client of zraft")
        await client.set(b"a", b"1")
        try:
            return await api_of(client).txn(TxnRequest(**fields))
        finally:
            assert await client.get(b"") == b"written by a client of zraft"

    return asyncio.run(run())


def test_the_error_counts_only_if_the_read_is_executed():
    assert do(success=[PUT], failure=[OLD, DELETE_ALL]).succeeded
    for operations in ([OLD], [DELETE_ALL, OLD], [{"request_txn": {"success": [OLD, OLD]}}]):
        with pytest.raises(EtcdError, match="required revision is a future revision"):
            do(success=operations)
