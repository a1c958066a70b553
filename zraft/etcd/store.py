"""The gateway's access to the zraft cluster, and the translation of zraft errors to etcd errors."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from time import monotonic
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
    PermissionDenied,
    QuotaExceeded,
    RevisionCompacted,
    Unavailable,
    ZraftError,
)
from zraft.etcd import errors
from zraft.etcd.errors import EtcdError
from zraft.etcd.leader import RETRY_S, LeaderCheck
from zraft.etcd.rpc_pb2 import ResponseHeader

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("zraft.etcd")
LOG_S = 60.0

IDENTIFY_S = 3.0
"""How long the first status request is retried. Its own timeout is too short when all clients connect at once."""

RAFT_TERM = 1
"""The constant term in all response headers. Clients reject a server whose term decreases, to avoid lagging members. A
gateway never lags, because its responses come from the leader. `Status` reports the real term.
"""

_REFUSALS: dict[str, Callable[[], EtcdError]] = {
    "a lease is an integer": errors.LeaseNotFound,  # only id 0 is invalid
    "cannot put a key twice": errors.duplicate_key,
    "elements in a list": errors.too_many_operations,
    "nested at most": errors.too_many_operations,
    "the limit is": errors.too_large,
    "keys at most": errors.too_large,
    "bytes at most": errors.too_large,
}
"""etcd errors, keyed by a stable substring of zraft's error message."""


def translated(error: ZraftError) -> EtcdError:
    """Convert a zraft error to the equivalent etcd error."""
    if isinstance(error, EtcdError):
        return error
    if isinstance(error, (Unavailable, OutcomeUnknown)):
        return errors.no_answer()
    if isinstance(error, PermissionDenied):
        return errors.permission_denied()
    if isinstance(error, FutureRevision):
        return errors.future_revision()
    if isinstance(error, RevisionCompacted):
        return errors.Compacted(error.since)
    if isinstance(error, Compacted):
        return errors.ClusterReplaced() if error.cluster else errors.Compacted(error.since + 1)
    if isinstance(error, KeyNotFound):
        return errors.key_not_found()
    if isinstance(error, LeaseNotFound):
        return errors.LeaseNotFound()
    if isinstance(error, LeaseExists):
        return errors.lease_exists()
    if isinstance(error, QuotaExceeded):
        return errors.no_space()
    text = str(error)
    return next((make() for part, make in _REFUSALS.items() if part in text), errors.invalid(f"zraft: {text}"))


def member_id_of(name: str) -> int:
    """Derive a numeric etcd member id from a node id."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), "big") or 1


class GatewayStore:
    """The connection to the cluster. Call the methods of `client` only through `ask` or `ask_any_node`.

    `node` is the node id to report in response headers. It defaults to the first node that responds.
    """

    def __init__(self, client: AsyncClient, node: str = "") -> None:
        self.client = client
        self.leader = LeaderCheck(client)
        self._node = node
        self._is_initialized = False
        self._ids: tuple[int, int] | None = None
        self._newest = 0
        self._logged, self._log_again_at = "", 0.0

    async def ask(self, method: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a client method, translating its errors to `EtcdError`."""
        try:
            if not self._is_initialized:
                await self._initialize()
            return await method(*args, **kwargs)
        except ZraftError as error:
            self._log(error)
            raise translated(error) from error

    async def ask_any_node(self, method: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Like `ask`, for a call that must work without a quorum, even if it is the gateway's first."""
        try:
            await self._identify()
            return await method(*args, **kwargs)
        except ZraftError as error:
            self._log(error)
            raise translated(error) from error

    async def _identify(self) -> None:
        """On first use, fetch the ids for response headers."""
        if self._ids is not None:
            return
        deadline = monotonic() + IDENTIFY_S
        while self._ids is None:
            reports = await self.client.status()
            if known := [report for report in reports if report.get("cluster_id")]:
                self._ids = int(known[0]["cluster_id"], 16), member_id_of(self._node or known[0]["node"])
            elif self._ids is None:  # otherwise a concurrent request has succeeded
                error = Unavailable(next((str(each["error"]) for each in reports if each.get("error")), "no node"))
                if monotonic() > deadline:
                    raise error
                self._log(error)  # the client may cancel before the last attempt
                await asyncio.sleep(RETRY_S)

    async def _initialize(self) -> None:
        """Commit an empty transaction.

        It raises the feature level to at least 2, so that a watch from the current revision is accepted. It also makes
        the revision nonzero; clients treat revision 0 as a missing header.
        """
        await self._identify()
        try:
            revision = (await self.client.txn([])).revision
        except InvalidRequest as error:  # a read-only gateway relies on another client's transaction
            revision = await self.client.revision()
            # Readiness checks must pass on an empty store, or no writer would ever be routed to it.
            if not revision and not isinstance(error, PermissionDenied):
                raise
        self._newest = max(revision, self._newest)
        self._is_initialized = True

    def _log(self, error: ZraftError) -> None:
        """Log why the cluster is unavailable, since clients see only a timeout. Repeats are logged once a minute."""
        if not isinstance(error, (Unavailable, OutcomeUnknown)) or isinstance(error, Closed):
            return
        now = asyncio.get_running_loop().time()
        if now > self._log_again_at or str(error) != self._logged:
            self._logged, self._log_again_at = str(error), now + LOG_S
            log.warning("%s", error)

    def header(self, revision: int | None = None) -> ResponseHeader:
        """Return a response header for `revision`, which defaults to the latest one that this gateway has seen."""
        assert self._ids is not None
        self._newest = max(self._newest, revision or 0)
        cluster, member = self._ids
        return ResponseHeader(
            cluster_id=cluster, member_id=member, revision=revision or self._newest, raft_term=RAFT_TERM
        )
