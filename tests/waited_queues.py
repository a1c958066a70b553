"""The query WAITERS, which the protocol has for other clients. zraft's own commands use QUEUES."""

from zraft.client.core.request_types import query
from zraft.protocol.query_schema import MAX_QUEUE_NAMES, Query


async def waited_queues(client, start, end):
    """Return the queues in [start, end) that clients wait for, each with their number."""

    def to_rows(result):
        return [(name, count) for name, count, *_ in result[1]]

    return await client.send(query("list queues", to_rows, Query.WAITERS, start, end, MAX_QUEUE_NAMES))
