"""Lists the queues for which clients wait."""

from zraft.recipes.queue.admin.summaries import summarize_all


async def waited_queues(client, prefix=b""):
    """Return the queues under `prefix` that clients wait for, each with their number."""
    queues = await summarize_all(client, prefix)
    return [(name, summary.waiting_clients) for name, summary in queues.items() if summary.waiting_clients]
