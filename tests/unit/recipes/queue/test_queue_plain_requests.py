"""A worker that keeps no results pays nothing for them: it sends exactly the commands in `plain_requests.txt`."""

from pathlib import Path

import msgpack

from tests.unit.client.batches import singles
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import unpack_requests
from zraft.recipes import AsyncQueue

EXPECTED = Path(__file__).with_name("plain_requests.txt")


@in_virtual_time
async def test_a_worker_without_results_sends_only_these_commands(node):
    queue = AsyncQueue(node.client, "jobs", max_attempts=2, retry_delay=1)
    for value in ("taken", "plain", "fails", "last"):
        await queue.put(value)
    serve, sent = node._serve, []

    def record(frame):
        for _, kind, body in singles(unpack_requests(frame)):
            if kind == RequestKind.COMMAND:
                command = repr(msgpack.unpackb(body)[3:])  # without the session and the sequence numbers
                sent.append(command.replace(node.client.namespace_prefix.decode() + "jobs", "jobs"))
        serve(frame)

    async def handle(job):
        if job.value == b"fails":
            raise ValueError("on purpose")
        if job.value == b"last":
            queue.stop()
        return "ignored"

    node._serve = record
    async with await queue.take():
        pass
    await queue.work(handle)
    assert sent == EXPECTED.read_text().splitlines()
