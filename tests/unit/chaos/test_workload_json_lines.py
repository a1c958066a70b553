"""The JSON lines client of the chaos workload."""

import asyncio
import gc
import socket
import struct

import pytest

from zraft.chaos.workload import JsonLines
from zraft.errors import OutcomeUnknown


@pytest.mark.slow
async def test_a_reset_connection_is_reported_once(monkeypatch):
    async def reset(reader, writer):
        await reader.readline()
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.close()

    # asyncio's finalizer hides the error only if the garbage collector happens to run it before that of the future.
    monkeypatch.delattr(asyncio.StreamReaderProtocol, "__del__")
    reports = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reports.append(context["message"]))
    async with await asyncio.start_server(reset, "127.0.0.1", 0) as server:
        client = JsonLines(*server.sockets[0].getsockname())
        try:
            await client.set("k", "v")
        except OutcomeUnknown:  # `pytest.raises` would keep the streams alive
            reports.append("outcome unknown")
    await asyncio.sleep(0)
    gc.collect()
    assert reports == ["outcome unknown"]
