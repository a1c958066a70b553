"""A contender's arrival below feature level 5, where a put cannot grant a lease."""

from __future__ import annotations

from zraft.errors import LeaseNotFound
from zraft.recipes.locks.arrival import Arrival, Arrived, ContenderKey


async def arrive(arrival: Arrival) -> Arrived | None:
    """Create the lease, and then the key. Returns None if the lease or the acquisition ends in between."""
    lease = await arrival.client.lease(arrival.ttl, on_lost=arrival.on_lost, timeout=arrival.deadline.request_timeout)
    own = ContenderKey(arrival.name, lease)
    if not arrival.adopt(own):
        return None
    try:
        return await arrival.create(own, lease.id)
    except LeaseNotFound:
        return None
