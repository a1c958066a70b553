"""`QueueGroup` and `AsyncQueueGroup`: one worker for several queues."""

from collections.abc import Iterable

from zraft.client.methods import rename_methods
from zraft.errors import InvalidRequest
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.api import AsyncQueue, Queue
from zraft.recipes.queue.consumer import AsyncConsumer, Consumer
from zraft.recipes.queue.delivery import Source
from zraft.recipes.queue.rotation import Rotation

MAX_QUEUES = 256
"""An idle group keeps a request at the leader for each."""


def _parts(queues: Iterable[Queue | AsyncQueue], kind: type[Queue | AsyncQueue]) -> tuple[list[Source], Rotation]:
    listed = list(queues) if isinstance(queues, Iterable) else [None]
    sources = [queue._sources[0] for queue in listed if isinstance(queue, kind)]
    if len(sources) < len(listed):
        raise TypeError(f"{kind.__name__}Group: expected a list of {kind.__name__} objects")
    names = [source.full_name for source in sources]
    if not 1 <= len(set(names)) == len(names) <= MAX_QUEUES:
        raise InvalidRequest(f"{kind.__name__}Group: pass from 1 to {MAX_QUEUES} queues, and each only once")
    if len({source.layout.name for source in sources}) < len(sources):
        advice = "open them on the parent of their namespaces, with the prefixes in their names"
        raise InvalidRequest(f"{kind.__name__}Group: `job.queue` could not tell queues of one name apart: {advice}")
    root = sources[0].client.root
    if any(source.client.root is not root for source in sources):
        raise InvalidRequest(f"{kind.__name__}Group: the queues must belong to one client, or to its namespaces")
    return sources, Rotation(awaited(root), names)


class QueueGroup(Consumer):
    """Takes the jobs of several queues, with one pool of workers. `job.queue` is the name of a job's queue.

    The queues that have jobs take turns, so none starves, and priorities apply within each queue. A worker's turn lasts
    for one job, or for a tenth of a second. Each job follows the `ttl` and the retries of its own queue.

    Args:
        queues: Up to 256 queues of one client or its namespaces. Their own `stop` and `close` do not affect the group.

    Raises:
        TypeError: An element of `queues` is not a `Queue`.
        InvalidRequest: There are no queues or too many, two have one name, or they belong to different clients.
    """

    def __init__(self, queues: Iterable[Queue]) -> None:
        super().__init__(*_parts(queues, Queue))


class AsyncQueueGroup(AsyncConsumer):
    """`QueueGroup` for `AsyncQueue`."""

    def __init__(self, queues: Iterable[AsyncQueue]) -> None:
        super().__init__(*_parts(queues, AsyncQueue))


rename_methods(QueueGroup, AsyncQueueGroup)
