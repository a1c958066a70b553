"""The members of the cluster as etcd's clients see them: each with the address of the gateway beside it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

from zraft.etcd.errors import EtcdError, no_answer
from zraft.etcd.rpc_pb2 import Member, StatusResponse
from zraft.etcd.store import Store, number_of

REFRESH_S = 5.0
"""The list is asked for anew after this time, while the old one is answered: it takes a second if a node is down."""


class Members:
    """port: of this gateway, and of those beside the other nodes, unless `gateways` has the URL of the gateway beside a
    node, by the node's id."""

    def __init__(self, store: Store, port: int, gateways: Mapping[str, str]) -> None:
        self._store = store
        self.port = port
        self._gateways = gateways
        self._known: list[Member] = []
        self._refresh: asyncio.Task[None] | None = None
        self._asked_at = 0.0

    async def all(self) -> list[Member]:
        """All members. Raises `EtcdError` if nobody has said yet who they are."""
        now = asyncio.get_running_loop().time()
        if not self._known:
            await self._ask()
        elif now > self._asked_at + REFRESH_S and (self._refresh is None or self._refresh.done()):
            self._asked_at = now
            self._refresh = asyncio.create_task(self._ask_again())
        return self._known

    async def _ask_again(self) -> None:
        with suppress(EtcdError):  # the old list is better than none
            await self._ask()

    async def _ask(self) -> None:
        members = await self._store.ask(self._store.client.members)
        self._asked_at = asyncio.get_running_loop().time()
        self._known = [
            Member(
                ID=number_of(member["id"]),
                name=member["id"],
                peerURLs=[member["peer"]],
                clientURLs=[self._url_beside(member["id"], member["client"])],
                isLearner=member["role"] == "learner",
            )
            for member in members
        ]

    def _url_beside(self, node: str, client_address: str) -> str:
        if node in self._gateways:
            return self._gateways[node]
        host = urlsplit(client_address).netloc.rpartition(":")[0]
        return f"http://{host}:{self.port}"

    async def status(self) -> StatusResponse:
        """What is known of the cluster, without a header."""
        reports = await self._store.ask(self._store.client.status, all_members=True)
        # The fields of a stalled or recovering actor are missing.
        known = [{"last_applied": 0, **report} for report in reports if report.get("term") is not None]
        if not known:
            raise no_answer()
        # The leader or, without one, the node that is furthest.
        report = max(known, key=lambda each: (each["role"] == "leader", each["term"], each["last_applied"]))
        return StatusResponse(
            leader=number_of(report["leader"]) if report["leader"] else 0,
            raftIndex=report["commit_index"],
            raftTerm=report["term"],
            raftAppliedIndex=report["last_applied"],
        )
