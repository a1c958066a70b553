"""The LeaseKeepAlive method. Clients renew all their leases on one stream, so one renewal must not end it."""

from __future__ import annotations

from collections.abc import AsyncIterator

from zraft.etcd.concurrency import handle_concurrently
from zraft.etcd.errors import EtcdError, LeaseNotFound
from zraft.etcd.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from zraft.etcd.store import GatewayStore


class RenewalStream:
    """The renewals of one stream. With `needs_leader`, the stream fails when the cluster has no leader."""

    def __init__(self, store: GatewayStore, needs_leader: bool) -> None:
        self._store = store
        self._needs_leader = needs_leader
        self._first_lease: int | None = None
        self._is_shared = False

    def responses(self, requests: AsyncIterator[LeaseKeepAliveRequest]) -> AsyncIterator[LeaseKeepAliveResponse]:
        """Yield the responses in request order. Raises `EtcdError`."""
        return handle_concurrently(requests, self._renew, self._store.leader.monitor if self._needs_leader else None)

    async def _renew(self, request: LeaseKeepAliveRequest) -> LeaseKeepAliveResponse:
        store = self._store
        if self._first_lease is None:
            self._first_lease = request.ID
        self._is_shared |= self._first_lease != request.ID
        try:
            lease = await store.ask_until_available(store.client.renew_lease, request.ID)
        except LeaseNotFound:
            pass
        except EtcdError:
            if not self._is_shared:
                raise  # no other lease is affected, and only an error can give the reason
            await store.ask_until_available(store.client.revision)  # revoked credentials fail the whole stream
        else:
            return LeaseKeepAliveResponse(header=store.header(lease.revision), ID=request.ID, TTL=int(lease.ttl))
        return LeaseKeepAliveResponse(header=store.header(), ID=request.ID)  # TTL 0 makes a client give up the lease
