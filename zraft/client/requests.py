"""What can be asked of a cluster, as values: built here, carried by the core, converted here when answered.

Keys and values are checked when a request is built, so that a request that no node would take is refused before
anything is sent, in the thread of the caller.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from operator import itemgetter
from typing import Any, NamedTuple

from zraft.client.endpoints import is_endpoint
from zraft.client.values import Change as Change
from zraft.client.values import ChangeBatch, key_value
from zraft.client.values import KeyValue as KeyValue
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
from zraft.net.addresses import EVERYWHERE, split_endpoint
from zraft.statemachine.codec import CodecError, Op, Query, ResultCode, encode_command, encode_query
from zraft.statemachine.command_schema import check_arguments
from zraft.statemachine.limits import MAX_BOUND_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES
from zraft.statemachine.query_schema import Details
from zraft.wire import KINDS_WITHOUT_EFFECT, RequestKind, unpack_piece

Data = bytes | str


class Origin:
    """The cluster that the revisions of a watch count in. `cluster_id`: 0: that in which it is asked first; None: that
    which told the caller a revision last."""

    __slots__ = ("cluster_id",)

    def __init__(self, cluster_id: int | None = 0) -> None:
        self.cluster_id = cluster_id


class Request(NamedTuple):
    """One thing to ask.

    `name`: what it is called in error texts. `body`: what is sent; that of a write in a session is made of `op` and
    `arguments` when it is sent. `convert`: makes the caller's answer from (0, *values): the
    values of the result for commands and queries, the one body of the reply for the others.
    `repeatable`: may be sent again while an earlier copy may still take effect.
    `tells_revision`: the answer has a revision since which the caller may watch. `origin`: of a WATCH.
    `fences`: the positions of a transaction's comparisons that must fail if another cluster replaces this one.
    `accepted_code`: a result code besides OK that is passed to `convert` instead of being raised.
    """

    name: str
    kind: int
    convert: Callable[[tuple[Any, ...]], Any]
    body: bytes = b""
    op: int = 0
    arguments: tuple[Any, ...] = ()
    repeatable: bool = True
    tells_revision: bool = False
    origin: Origin | None = None
    fences: tuple[int, ...] = ()
    accepted_code: int = 0


WRITE = int(RequestKind.WRITE)
COMMAND = int(RequestKind.COMMAND)
READ = int(RequestKind.READ)
READ_HERE = int(RequestKind.READ_HERE)
WATCH = int(RequestKind.WATCH)
_SET, _DELETE, _CAS = int(Op.SET), int(Op.DELETE), int(Op.CAS)  # of an enum's member the hash is a call


def failure(request: Request, reason: str, may_be_applied: bool, closed: bool = False) -> ZraftError:
    """What to tell the caller of a request that was given up. `closed`: because he closed the client."""
    has_effect = request.kind not in KINDS_WITHOUT_EFFECT
    if has_effect and may_be_applied:
        return OutcomeUnknown(f"{request.name}: {reason}; it may have been applied, now or later")
    text = f"{request.name}: {reason}" + "; it was surely not applied" * has_effect
    return Closed(text) if closed else Unavailable(text)


def refusal(request: Request, code: int, value: Any) -> ZraftError | None:
    """What to tell the caller where a node answers that the request had no effect, for this reason; None: `code` is no
    such reason."""
    if code == ResultCode.FORGOTTEN:
        return Compacted(value) if request.kind == WATCH else RevisionCompacted(value)
    if code == ResultCode.FUTURE:
        return FutureRevision(value)
    if code == ResultCode.KEY_UNKNOWN:
        return KeyNotFound(f"{request.name}: key {value!r} is absent, so its value or lease cannot stay as it is")
    if code == ResultCode.LEASE_UNKNOWN:
        return LeaseNotFound(f"{request.name}: lease {value} has expired, was revoked or never existed")
    if code == ResultCode.LEASE_EXISTS:
        return LeaseExists(f"{request.name}: lease {value} exists already: choose another id, or none")
    return None


_first = itemgetter(1)
_new = tuple.__new__


def _nothing(result: tuple[Any, ...]) -> None:
    return None


def checked_key(data: Data) -> bytes:
    if type(data) is bytes and len(data) <= MAX_KEY_BYTES:
        return data
    return _checked("key", data, MAX_KEY_BYTES)


def checked_value(data: Data) -> bytes:
    if type(data) is bytes and len(data) <= MAX_VALUE_BYTES:
        return data
    return _checked("value", data, MAX_VALUE_BYTES)


def checked_bound(data: Data) -> bytes:
    """As `checked_key`, of the end of a range, which may be the successor of the longest key."""
    return _checked("range end", data, MAX_BOUND_BYTES)


def _checked(what: str, data: Data, limit_bytes: int) -> bytes:
    if isinstance(data, str):
        try:
            data = data.encode()
        except UnicodeEncodeError as error:
            raise InvalidRequest(f"{what}: not encodable as UTF-8 ({error.reason}); pass bytes instead") from None
    elif not isinstance(data, bytes):
        raise TypeError(f"a {what} is bytes or str, not {type(data).__name__}")
    if len(data) > limit_bytes:
        raise InvalidRequest(f"{what} has {len(data)} bytes; the limit is {limit_bytes}")
    return data


def command(name: str, op: Op, arguments: tuple[Any, ...], convert: Callable[[tuple[Any, ...]], Any]) -> Request:
    """A command of feature level 2. Raises `InvalidRequest` if no node would take it."""
    try:
        check_arguments(op, arguments)
    except CodecError as error:
        raise InvalidRequest(f"{name}: {error}") from None
    return Request(name, COMMAND, convert, op=int(op), arguments=arguments)


def query(name: str, convert: Callable[[tuple[Any, ...]], Any], kind: Query, *arguments: Any) -> Request:
    """A linearizable query. Raises `InvalidRequest` if no node would take it."""
    try:
        return Request(name, READ, convert, encode_query(kind, *arguments))
    except CodecError as error:
        raise InvalidRequest(f"{name}: {error}") from None


# ---- writes ------------------------------------------------------------------------------------------------------

OPEN_SESSION = Request("open session", WRITE, _first, encode_command(0, 0, 0, Op.OPEN_SESSION))
CLOSE_SESSION = Request("close session", WRITE, _nothing, op=int(Op.CLOSE_SESSION))


def set_key(key: Data, value: Data) -> Request:
    """Set `key`; answered by the new revision. Raises `InvalidRequest` where key or value is too large."""
    # By tuple's own __new__: what is written in masses is mostly this.
    arguments = checked_key(key), checked_value(value)
    return _new(Request, ("set", WRITE, _first, b"", _SET, arguments, True, False, None, (), 0))


def delete_key(key: Data) -> Request:
    return Request("delete", WRITE, _first, op=_DELETE, arguments=(checked_key(key),))


def compare_and_set(key: Data, expected: Data | None, new: Data) -> Request:
    """Set `key` to `new` if its value is `expected` (None: if it is absent); answered by whether it was.

    Raises `InvalidRequest`.
    """
    compared = None if expected is None else checked_value(expected)
    return Request("cas", WRITE, _first, op=_CAS, arguments=(checked_key(key), compared, checked_value(new)))


def compact_history(revision: int) -> Request:
    """Forget the revisions before this one; answered by the store's present revision. Raises `InvalidRequest`."""
    return command("compact history", Op.FORGET, (revision,), _first)


# ---- reads -------------------------------------------------------------------------------------------------------


def get_value(key: Data) -> Request:
    """Read `key`; answered by its value, or None if it is absent. Raises `InvalidRequest`."""
    return Request("get", READ, _to_value, encode_query(Query.GET, checked_key(key)))


def get_at_revision(key: Data) -> Request:
    """Read `key`; answered by (value or None, the store's revision at that read). Raises `InvalidRequest`."""
    return get_value(key)._replace(convert=lambda result: (_to_value(result), result[2]), tells_revision=True)


def _to_value(result: tuple[Any, ...]) -> bytes | None:
    entry = result[1]
    return None if entry is None else entry[1]


def watch(
    since: int, start: bytes, end: bytes | None, origin: Origin | None = None, details: Details | None = None
) -> Request:
    """Wait for changes after revision `since` in keys from `start` to before `end` (None: to the last key); answered by
    a `ChangeBatch`, after some seconds even if there are none. `origin`: what all questions of one watch share.
    `details`: how changes are told; None: as nodes of all versions know it.

    Raises `InvalidRequest` for a revision that is none."""
    kind, more = (Query.WATCH, ()) if details is None else (Query.CHANGES, details)
    request = query("watch", _to_batch, kind, since, start, end, *more)
    return request._replace(kind=WATCH, tells_revision=True, origin=origin or Origin())


def _to_batch(result: tuple[Any, ...]) -> ChangeBatch:
    return ChangeBatch(list(map(_to_change, result[1])), int(result[2]))


def _to_change(fields: tuple[Any, ...]) -> Change:
    padded: tuple[Any, ...] = (*fields, 0, None)  # nodes of 0.1.0 tell neither lease nor previous entry
    key, value, revision, create_revision, version, lease, previous = padded[:7]
    if value is None and version:
        value = b""  # only the keys were asked for
    before = None if previous is None else key_value(previous)
    return Change(key, value, revision, create_revision, version, lease, before)


# ---- about the cluster -------------------------------------------------------------------------------------------


def status() -> Request:
    """Ask one node about itself; answered by a dict."""
    return Request("status", int(RequestKind.STATUS), _to_status)


def _to_status(result: tuple[Any, ...]) -> dict[str, Any]:
    report = json.loads(result[1])
    if not isinstance(report, dict):
        raise ValueError("a status that is no JSON object")
    return report


def transfer_leadership(to: str | None) -> Request:
    """Ask the leader to hand over to node `to` (None: to whom it likes); answered by None.

    Not repeated while a copy may still take effect: the next leader would hand over once more.
    """
    return Request(
        "leader transfer", int(RequestKind.TRANSFER), _nothing, (to or "").encode(errors="replace"), repeatable=False
    )


# How long a node that is to be added may take to say who it is.
NEW_MEMBER_SECONDS = 2.0


def add_member(node: str, peer: str, client: str, learner: bool) -> Request:
    """Ask the leader to have `node` as a member too, first as a learner and, unless it shall stay one (`learner`), as a
    voter once it has caught up; answered by the index of the change's first log entry. Raises `InvalidRequest`."""
    change = {"op": "add", "id": node, **_addresses(node, {"peer": peer, "client": client}), "learner": learner}
    return _change_members("members add", change)


def remove_member(node: str) -> Request:
    """Ask the leader to have `node` as a member no more; answered as `add_member`."""
    return _change_members("members remove", {"op": "remove", "id": node})


def promote_member(node: str) -> Request:
    """Ask the leader to make a voter of the learner `node`; answered as `add_member`."""
    return _change_members("members promote", {"op": "promote", "id": node})


def set_members(voters: Iterable[str], nodes: Mapping[str, Mapping[str, str]]) -> Request:
    """Ask the leader to have exactly these `voters`, in one step; `nodes`: the addresses (`peer`, `client`) of those
    among them that are no members yet; answered as `add_member`. Raises `InvalidRequest`."""
    addresses = {node: _addresses(node, given) for node, given in nodes.items()}
    return _change_members("members set", {"op": "set", "voters": list(voters), "nodes": addresses})


def finalize_upgrade() -> Request:
    """Ask the leader to raise the feature level to the highest that it supports; answered by that level."""
    body = json.dumps({"op": "finalize-upgrade"}).encode()
    return Request("finalize upgrade", int(RequestKind.MEMBERS), _to_level, body)


def _to_level(result: tuple[Any, ...]) -> int:
    return int(json.loads(result[1])["feature_level"])


def check_new_member(node: str, client: str, report: Mapping[str, Any] | None) -> None:
    """Raise `InvalidRequest` unless it is `node` that answered at its client address; `report`: the status that the
    node there told, None: there was no answer. Nothing was asked of the cluster yet: a slip of the keyboard ends here.
    """
    if report is None:
        raise InvalidRequest(
            f"members: no node answers at {client}: start {node} there first (its configuration says `join: true`), "
            "or mend the address; nothing was changed"
        )
    if report.get("node") != node:
        raise InvalidRequest(f"members: the node at {client} is {report.get('node')}, not {node}; nothing was changed")


def _change_members(name: str, change: Mapping[str, Any]) -> Request:
    # Not repeated while a copy may still take effect: the change may be over, and others may have been made since.
    return Request(name, int(RequestKind.MEMBERS), _to_index, json.dumps(change).encode(), repeatable=False)


def _addresses(node: str, given: Mapping[str, str]) -> dict[str, str]:
    for use in ("peer", "client"):
        address = given.get(use, "")
        if not is_endpoint(address) or split_endpoint(address)[0] in EVERYWHERE:
            raise InvalidRequest(
                f"{node}: expected tcp://host:port as its {use} address, where others reach it, got {given.get(use)!r} "
                "(where it listens may differ: `bind` in the node's file)"
            )
    return {"peer": given["peer"], "client": given["client"]}


def _to_index(result: tuple[Any, ...]) -> int:
    return int(json.loads(result[1])["index"])


def inject_fault(fault: Mapping[str, Any]) -> Request:
    """Ask one node to inject `fault` into itself; answered by None."""
    return Request("chaos", int(RequestKind.CHAOS), _nothing, json.dumps(fault).encode(), repeatable=False)


class SavedSnapshot(NamedTuple):
    """A node's snapshot on its disk: the log index that it reaches to, and its size in bytes."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    size: int


def snapshot(revision: int) -> Request:
    """Ask one node for a snapshot, not older than `revision`; answered by its `SavedSnapshot`, once it is durable."""
    body = json.dumps({"revision": revision}).encode()
    return Request("snapshot", int(RequestKind.COMPACT), _to_saved_snapshot, body)


def _to_saved_snapshot(result: tuple[Any, ...]) -> SavedSnapshot:
    fields = json.loads(result[1])
    return SavedSnapshot(int(fields["index"]), int(fields["bytes"]))


def read_snapshot(index: int, offset: int) -> Request:
    """Ask one node for some bytes of its snapshot of `index`, from `offset` on; answered by (those bytes, its size)."""
    body = json.dumps({"index": index, "offset": offset}).encode()
    return Request("backup", int(RequestKind.SNAPSHOT), _to_piece, body)


def _to_piece(result: tuple[Any, ...]) -> tuple[bytes, int]:
    _, _, size, data = unpack_piece(result[1])
    return data, size
