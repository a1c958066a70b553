"""All that the gateway asks of the zraft cluster, and what zraft's errors are called in etcd."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import ParamSpec, TypeVar

from zraft import AsyncClient
from zraft.errors import (
    Closed,
    Compacted,
    FutureRevision,
    InvalidRequest,
    KeyNotFound,
    LeaseExists,
    LeaseNotFound,
    OutcomeUnknown,
    RevisionCompacted,
    Unavailable,
    ZraftError,
)
from zraft.etcd import errors
from zraft.etcd.errors import EtcdError
from zraft.etcd.rpc_pb2 import ResponseHeader

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("zraft.etcd")
LOG_S = 60.0

RAFT_TERM = 1
"""In all headers. Clients refuse a server whose term is lower than one that they saw before, to stay away from members
that lag. No gateway does: all answers come from the leader. `Status` tells the real term."""

_REFUSALS: dict[str, Callable[[], EtcdError]] = {
    "a lease is an integer": errors.LeaseNotFound,  # only 0 is none
    "this needs the role": errors.permission_denied,
    "cannot put a key twice": errors.duplicate_key,
    "elements in a list": errors.too_many_operations,
    "nested at most": errors.too_many_operations,
    "the limit is": errors.too_large,
    "keys at most": errors.too_large,
    "bytes at most": errors.too_large,
}
"""By what is in the text of a refusal, which never changes."""


def translated(error: ZraftError) -> EtcdError:
    """The error as etcd's clients know it."""
    if isinstance(error, EtcdError):
        return error
    if isinstance(error, (Unavailable, OutcomeUnknown)):
        return errors.no_answer()
    if isinstance(error, FutureRevision):
        return errors.future_revision()
    if isinstance(error, RevisionCompacted):
        return errors.Compacted(error.since)
    if isinstance(error, Compacted):
        return errors.Compacted(error.since + 1)
    if isinstance(error, KeyNotFound):
        return errors.key_not_found()
    if isinstance(error, LeaseNotFound):
        return errors.LeaseNotFound()
    if isinstance(error, LeaseExists):
        return errors.lease_exists()
    text = str(error)
    return next((make() for part, make in _REFUSALS.items() if part in text), errors.invalid(f"zraft: {text}"))


def number_of(name: str) -> int:
    """The number by which etcd's clients know a member."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), "big") or 1


class Store:
    """The cluster. node: the id of the node beside the gateway, by which headers call it; "": the first that answers.

    client: to be asked by `ask` alone."""

    def __init__(self, client: AsyncClient, node: str = "") -> None:
        self.client = client
        self._node = node
        self._ids: tuple[int, int] | None = None
        self._newest = 0
        self._logged, self._log_again_at = "", 0.0

    async def ask(self, method: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function that asks the cluster. Raises `EtcdError`."""
        try:
            await self._begin()
            return await method(*args, **kwargs)
        except ZraftError as error:
            self._log(error)
            raise translated(error) from error

    async def _begin(self) -> None:
        """Once, before the first answer: learn the cluster's id, which all headers carry.

        After an empty transaction the feature level is at least 2 and the store's revision is not 0, which clients
        take for no header at all, and a watch from the present revision on is never refused."""
        if self._ids is not None:
            return
        reports = await self.client.status()
        known = [report for report in reports if report.get("cluster_id")]
        if not known:
            raise Unavailable(next((str(report["error"]) for report in reports if report.get("error")), "no node"))
        try:
            revision = (await self.client.txn([])).revision
        except InvalidRequest:  # a gateway that may only read needs somebody else to have done it
            revision = await self.client.revision()
            if not revision:
                raise
        self._newest = max(revision, self._newest)
        self._ids = int(known[0]["cluster_id"], 16), number_of(self._node or known[0]["node"])

    def _log(self, error: ZraftError) -> None:
        """Tell the operator why the cluster does not answer: clients are told only that it does not. The same again is
        told after a minute."""
        if not isinstance(error, (Unavailable, OutcomeUnknown)) or isinstance(error, Closed):
            return
        now = asyncio.get_running_loop().time()
        if now > self._log_again_at or str(error) != self._logged:
            self._logged, self._log_again_at = str(error), now + LOG_S
            log.warning("%s", error)

    def header(self, revision: int | None = None) -> ResponseHeader:
        """Of an answer. revision: the store's; None: the newest that was seen here."""
        assert self._ids is not None
        self._newest = max(self._newest, revision or 0)
        cluster, member = self._ids
        return ResponseHeader(
            cluster_id=cluster, member_id=member, revision=revision or self._newest, raft_term=RAFT_TERM
        )
