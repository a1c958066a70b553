"""Handlers for the etcd API, shared by the gRPC and HTTP servers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

from google.protobuf.message import Message

from zraft.errors import ZraftError
from zraft.etcd import errors
from zraft.etcd import rpc_pb2 as pb
from zraft.etcd.concurrency import compute, handle_concurrently
from zraft.etcd.members import MemberDirectory
from zraft.etcd.ranges import range_arguments, range_response, read
from zraft.etcd.store import GatewayStore, translated
from zraft.etcd.transactions import (
    HistoricalReads,
    check,
    check_put,
    delete_of,
    delete_response,
    fill_revisions,
    parts_of,
    put_of,
    put_response,
    txn_response,
)
from zraft.etcd.watches import WatchStream

VERSION = "3.5.0"
"""The etcd version that the gateway reports. Clients parse it to choose which requests to send."""

MAX_REQUEST_BYTES = 2 * 1024 * 1024
MANY_KEYS = 1000
"""A response with more keys takes milliseconds to build, so it is built in a thread."""

MIN_TTL_S, MAX_TTL_S = 2, 9_000_000_000


class Method(NamedTuple):
    """An etcd API method and its handler, `answer`.

    A unary handler takes a request and returns a response. A streaming handler takes the requests and a flag for
    whether the stream requires a leader, and yields responses.
    """

    request: type[Message]
    response: type[Message]
    is_stream: bool
    answer: Callable[..., Any]


def _guarded(answer: Callable[[Any], Awaitable[Any]]) -> Callable[[Any], Awaitable[Any]]:
    """Wrap a handler to enforce gRPC's request size limit and to translate zraft errors to `EtcdError`."""

    async def checked(request: Message) -> Any:
        size = request.ByteSize()
        if size > MAX_REQUEST_BYTES:
            text = f"grpc: received message larger than max ({size} vs. {MAX_REQUEST_BYTES})"
            raise errors.EtcdError(errors.Code.RESOURCE_EXHAUSTED, text)
        try:
            return await answer(request)
        except ZraftError as error:  # transaction builders reject oversized keys and values
            raise translated(error) from error

    return checked


class Api:
    """The etcd API. `methods` is keyed by gRPC path, such as `/etcdserverpb.KV/Range`."""

    def __init__(self, store: GatewayStore, members: MemberDirectory) -> None:
        self._store = store
        self._client, self._ask, self._header = store.client, store.ask, store.header
        self._members = members
        handlers: dict[str, Callable[..., Any]] = {
            "Range": self.range,
            "Put": self.put,
            "DeleteRange": self.delete_range,
            "Txn": self.txn,
            "Compact": self.compact,
            "Watch": self.watch,
            "LeaseGrant": self.grant,
            "LeaseRevoke": self.revoke,
            "LeaseKeepAlive": self.keep_alive,
            "LeaseTimeToLive": self.time_to_live,
            "LeaseLeases": self.leases,
            "MemberList": self.member_list,
            "Alarm": self.alarm,
            "Status": self.status,
        }
        self.methods = {
            f"/{service.full_name}/{method.name}": Method(
                getattr(pb, method.input_type.name),
                getattr(pb, method.output_type.name),
                method.client_streaming,
                handlers[method.name] if method.client_streaming else _guarded(handlers[method.name]),
            )
            for service in pb.DESCRIPTOR.services_by_name.values()
            for method in service.methods
        }

    # ---- keys ----------------------------------------------------------------------------------------------------

    async def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        found = await self._ask(read, self._client, range_arguments(request), max(0, request.revision))
        header = self._header(found.revision)
        return await compute(len(found) > MANY_KEYS, range_response, request, found, header)

    async def put(self, request: pb.PutRequest) -> pb.PutResponse:
        check_put(request)
        if not (request.lease or request.prev_kv or request.ignore_value or request.ignore_lease):
            return pb.PutResponse(header=self._header(await self._ask(self._client.set, request.key, request.value)))
        done = await self._ask(self._client.txn, [], [put_of(request)], [])
        response = put_response(done.results[0])
        response.header.CopyFrom(self._header(done.revision))
        return response

    async def delete_range(self, request: pb.DeleteRangeRequest) -> pb.DeleteRangeResponse:
        if not request.key:
            raise errors.no_key()
        done = await self._ask(self._client.txn, [], [delete_of(request)], [])
        response = delete_response(request, done.results[0])
        response.header.CopyFrom(self._header(done.revision))
        return response

    async def txn(self, request: pb.TxnRequest) -> pb.TxnResponse:
        check(request)
        old_reads = HistoricalReads(lambda old: self._ask(read, self._client, range_arguments(old), old.revision))
        parts = await parts_of(request, old_reads)
        try:
            done = await self._ask(self._client.txn, *parts)
        except errors.EtcdError as error:
            raise old_reads.original_error(error) from None
        response = txn_response(done)
        response.header.CopyFrom(self._header(done.revision))
        fill_revisions(response.responses, done.revision)
        return response

    async def compact(self, request: pb.CompactionRequest) -> pb.CompactionResponse:
        """Compact the history before a revision."""
        if request.revision <= 0:
            raise errors.Compacted()
        return pb.CompactionResponse(
            header=self._header(await self._ask(self._client.compact_history, request.revision))
        )

    def watch(self, requests: AsyncIterator[Any], needs_leader: bool) -> AsyncIterator[Any]:
        return WatchStream(self._store, needs_leader).responses(requests)

    # ---- leases --------------------------------------------------------------------------------------------------

    async def grant(self, request: pb.LeaseGrantRequest) -> pb.LeaseGrantResponse:
        if request.TTL > MAX_TTL_S:
            raise errors.EtcdError(errors.Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
        lease = await self._ask(self._client.grant_lease, max(MIN_TTL_S, request.TTL), request.ID)
        return pb.LeaseGrantResponse(header=self._header(lease.revision), ID=lease.id, TTL=int(lease.ttl))

    async def revoke(self, request: pb.LeaseRevokeRequest) -> pb.LeaseRevokeResponse:
        return pb.LeaseRevokeResponse(header=self._header(await self._ask(self._client.revoke_lease, request.ID)))

    def keep_alive(self, requests: AsyncIterator[Any], needs_leader: bool) -> AsyncIterator[Any]:
        return handle_concurrently(requests, self._renew)  # without a leader these fail anyway

    async def _renew(self, request: pb.LeaseKeepAliveRequest) -> pb.LeaseKeepAliveResponse:
        try:
            lease = await self._ask(self._client.renew_lease, request.ID)
        except errors.LeaseNotFound:  # etcd reports an expired lease as TTL 0
            return pb.LeaseKeepAliveResponse(header=self._header(), ID=request.ID)
        return pb.LeaseKeepAliveResponse(header=self._header(lease.revision), ID=request.ID, TTL=int(lease.ttl))

    async def time_to_live(self, request: pb.LeaseTimeToLiveRequest) -> pb.LeaseTimeToLiveResponse:
        try:
            lease = await self._ask(self._client.show_lease, request.ID)
        except errors.LeaseNotFound:
            return pb.LeaseTimeToLiveResponse(header=self._header(), ID=request.ID, TTL=-1)
        return pb.LeaseTimeToLiveResponse(
            header=self._header(lease.revision),
            ID=request.ID,
            TTL=int(lease.left),
            grantedTTL=int(lease.ttl),
            keys=lease.keys if request.keys else None,
        )

    async def leases(self, request: pb.LeaseLeasesRequest) -> pb.LeaseLeasesResponse:
        leases = [pb.LeaseStatus(ID=each.id) for each in await self._ask(self._client.leases)]
        return pb.LeaseLeasesResponse(header=self._header(), leases=leases)

    # ---- the cluster ---------------------------------------------------------------------------------------------

    async def member_list(self, request: pb.MemberListRequest) -> pb.MemberListResponse:
        """List the gateways."""
        members = await self._members.all()
        header = self._header()
        header.ClearField("revision")
        return pb.MemberListResponse(header=header, members=members)

    async def alarm(self, request: pb.AlarmRequest) -> pb.AlarmResponse:
        """Return an empty list, because zraft has no alarms."""
        return pb.AlarmResponse(header=self._header(await self._ask(self._client.revision)))

    async def status(self, request: pb.StatusRequest) -> pb.StatusResponse:
        revision = await self._ask(self._client.revision)
        response = await self._members.status()
        response.version = VERSION
        response.header.CopyFrom(self._header(revision))
        return response

    async def health_error(self) -> str:
        """Return the error of a test read, or "" if the cluster is healthy."""
        try:
            await self._ask(self._client.revision)
        except errors.EtcdError as error:
            return error.message
        return ""
