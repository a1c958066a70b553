"""The member list for etcd clients, in which each member's client URL is that of its gateway."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

from zraft.etcd.errors import EtcdError
from zraft.etcd.rpc_pb2 import Member
from zraft.etcd.store import GatewayStore, member_id_of

REFRESH_SECONDS = 5.0
"""How long the list is cached. It is refreshed in the background, because that takes a second if a node is down."""


class MemberDirectory:
    """The cached member list.

    `gateways` maps node ids to gateway URLs. Other nodes are assumed to have a gateway on their own host, at `port`.
    """

    def __init__(self, store: GatewayStore, port: int, gateways: Mapping[str, str], scheme: str = "http") -> None:
        self._store = store
        self._port = port
        self._scheme = scheme
        self._gateways = gateways
        self._known: list[Member] = []
        self._refresh: asyncio.Task[None] | None = None
        self._fetched_at = 0.0

    async def all(self) -> list[Member]:
        """Return all members. Raises `EtcdError` if the list is not cached and cannot be fetched."""
        now = asyncio.get_running_loop().time()
        if not self._known:
            await self._fetch()
        elif now > self._fetched_at + REFRESH_SECONDS and (self._refresh is None or self._refresh.done()):
            self._fetched_at = now
            self._refresh = asyncio.create_task(self._refetch())
        return self._known

    async def _refetch(self) -> None:
        with suppress(EtcdError):  # the old list is better than none
            await self._fetch()

    async def _fetch(self) -> None:
        members = await self._store.ask_any_node(self._store.client.members)
        self._fetched_at = asyncio.get_running_loop().time()
        self._known = [
            Member(
                ID=member_id_of(member["id"]),
                name=member["id"],
                peerURLs=[member["peer"]],
                clientURLs=[self._gateway_url(member["id"], member["client"])],
                isLearner=member["role"] == "learner",
            )
            for member in members
        ]

    def _gateway_url(self, node: str, client_address: str) -> str:
        if node in self._gateways:
            return self._gateways[node]
        host = urlsplit(client_address).netloc.rpartition(":")[0]
        return f"{self._scheme}://{host}:{self._port}"
