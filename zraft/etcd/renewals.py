"""The LeaseKeepAlive method. Clients renew all their leases on one stream, so one renewal must not end it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing

from zraft.etcd.batches import Batcher
from zraft.etcd.errors import EtcdError, LeaseNotFound
from zraft.etcd.load import Load
from zraft.etcd.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from zraft.etcd.store import GatewayStore

_LEASE_ID_BYTES = 40


class RenewalStream:
    """The renewals of one stream. With `needs_leader`, the stream fails when the cluster has no leader."""

    def __init__(self, store: GatewayStore, load: Load, needs_leader: bool) -> None:
        self._store = store
        self._load = load
        self._needs_leader = needs_leader
        self._first_lease: int | None = None
        self._is_shared = False

    async def responses(self, requests: AsyncIterator[LeaseKeepAliveRequest]) -> AsyncIterator[LeaseKeepAliveResponse]:
        """Yield a response to each request, in order. Repeated requests share a write. Raises `EtcdError`."""
        batcher: Batcher[int, tuple[int, int]] = Batcher(
            self._load, self._renew, key_of=int, size_of=lambda _: _LEASE_ID_BYTES
        )
        lease_ids = (request.ID async for request in requests)
        monitor = self._store.leader.monitor if self._needs_leader else None
        async with aclosing(batcher.results(lease_ids, monitor)) as results:
            async for lease_id, (ttl, revision) in results:
                yield LeaseKeepAliveResponse(header=self._store.header(revision), ID=lease_id, TTL=ttl)

    async def _renew(self, lease_id: int) -> tuple[int, int]:
        """Return the TTL and the revision, or zeros if the lease cannot be renewed."""
        store = self._store
        if self._first_lease is None:
            self._first_lease = lease_id
        self._is_shared |= self._first_lease != lease_id
        try:
            lease = await store.ask_until_available(store.client.renew_lease, lease_id)
        except LeaseNotFound:
            pass
        except EtcdError:
            if not self._is_shared:
                raise  # no other lease is affected, and only an error can give the reason
            await store.ask_until_available(store.client.revision)  # revoked credentials fail the whole stream
        else:
            return int(lease.ttl), lease.revision
        return 0, 0  # TTL 0 makes a client give up the lease
