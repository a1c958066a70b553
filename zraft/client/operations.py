"""What a client can do, each operation once: `Client` and `AsyncClient` do the same steps, one blocking, one awaited.

An operation is a generator. It yields what is to be asked, is sent the answer or thrown the error, and returns what the
caller gets. `timeout` is for whoever runs it: seconds for all steps together; None: as long as the client was told.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import update_wrapper
from math import inf
from typing import Any, NamedTuple, TypeVar

from zraft.client import leases, requests, txn
from zraft.client.durations import Duration
from zraft.client.endpoints import resolve_endpoints
from zraft.client.leases import LeaseId, LeaseState, lease_id
from zraft.client.pages import read_pages
from zraft.client.requests import Data, Request, SavedSnapshot
from zraft.client.survey import members_of
from zraft.client.txn import Attribute, Comparison, Keys, Operation, TxnResult
from zraft.client.values import Entries, KeyValue
from zraft.client.writes import Fence as Fence
from zraft.client.writes import commit, commit_each
from zraft.errors import InvalidRequest, LeaseNotFound, LockLost, Unavailable, Unsupported
from zraft.statemachine.limits import MAX_CHANGED_BYTES, MAX_CHANGED_KEYS


class At(NamedTuple):
    """Ask the node at `endpoint` and no other, and wait at most `seconds`."""

    endpoint: str
    request: Request
    seconds: float = inf


class Survey(NamedTuple):
    """Ask all nodes for their status at once; answered by one dict per node. See `survey.StatusSurvey`."""

    all_members: bool


T = TypeVar("T")
Step = Request | At | Survey | list[Request]
"""A list: requests that are asked at the same time; answered by the list of their answers."""

Steps = Generator[Step, Any, T]

SET_MANY_KEYS = 256
"""How many keys `set_many` writes at a time with `ttl=`, so that no lease expires while it waits for its key."""


class Operations:
    """The operations that both clients have under these names."""

    def set(
        self,
        key: Data,
        value: Data,
        *,
        lease: LeaseId = 0,
        ttl: Duration | None = None,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> Steps[int]:
        """Set `key` to `value`. Returns the store's revision that did it.

        `lease`: the key is deleted when this lease ends. `ttl`: it is deleted after this time, at least 1 s, unless it
        is set again before. Without either it stays. `fence`: a lock, election or queue item of `zraft.recipes`; raises
        `LockLost`, and writes nothing, unless the caller still holds it.
        """
        if lease or ttl is not None or fence is not None:
            put = txn.put(key, value, lease=txn.checked_expiry("set", lease, ttl))
            return (yield from commit("set", txn.txn(then=[put]), fence)).revision
        revision: int = yield requests.set_key(key, value)
        return revision

    def get(
        self, key: Data, *, revision: int = 0, stale: bool = False, timeout: Duration | None = None
    ) -> Steps[bytes | None]:
        """Return the value of `key`, None if it is absent. Linearizable: it sees all writes that were answered.

        `revision`: read the key as it was at this revision of the store. Raises `RevisionCompacted` if that is too long
        ago. `stale`: take the answer of any node, which may not know the latest writes; so it comes without a leader,
        too.
        """
        if revision or stale:
            entry = yield from self.get_entry(key, revision=revision, stale=stale)
            return None if entry is None else entry.value
        value: bytes | None = yield requests.get_value(key)
        return value

    def revision(self, *, timeout: Duration | None = None) -> Steps[int]:
        """The store's revision, which counts all changes. Linearizable."""
        _, revision = yield requests.get_at_revision(b"")
        return int(revision)

    def get_entry(
        self, key: Data, *, revision: int = 0, stale: bool = False, timeout: Duration | None = None
    ) -> Steps[KeyValue | None]:
        """Return `key` with its value and revisions, None if it is absent. As `get` otherwise."""
        found = yield from read_pages(txn.read(txn.key(key)), revision, stale)
        return found[0] if found else None

    def get_many(self, keys: Iterable[Data], *, timeout: Duration | None = None) -> Steps[list[bytes | None]]:
        """Return the values of these keys, None for each that is absent.

        They are read at the same time, which is much quicker than one by one; but each for itself, so that a write may
        come in between. To read several keys as of one moment, use `txn` or `range`.
        """
        if isinstance(keys, str | bytes):
            raise TypeError("get_many: expected a list of keys, not one")
        values: list[bytes | None] = yield [requests.get_value(key) for key in keys]
        return values

    def set_many(
        self,
        values: Mapping[Any, Data],
        *,
        lease: LeaseId = 0,
        ttl: Duration | None = None,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> Steps[None]:
        """Set each key to its value. `lease`, `ttl` and `fence` apply to each key as in `set`.

        The keys are written concurrently, which is much faster than one by one, but not atomically: if this raises,
        some may be set. To set several keys atomically, use `txn`.
        """
        if not hasattr(values, "items"):
            raise TypeError(f"set_many: expected a mapping of keys to values, not {type(values).__name__}")
        if not lease and ttl is None and fence is None:
            yield [requests.set_key(key, value) for key, value in values.items()]
            return
        expiry = txn.checked_expiry("set_many", lease or 0, ttl)
        puts = [txn.put(key, requests.checked_value(value), lease=expiry) for key, value in values.items()]
        for start in range(0, len(puts), SET_MANY_KEYS):
            transactions = [txn.txn(then=[put]) for put in puts[start : start + SET_MANY_KEYS]]
            results = yield from commit_each("set_many", transactions, fence)
            if None in results:
                written = start + len(results) - results.count(None)
                raise LockLost(f"set_many: the lock was lost; {written} of {len(puts)} keys were written before that")

    def delete(
        self, key: Data, *, expected: Data | None = None, fence: Fence | None = None, timeout: Duration | None = None
    ) -> Steps[bool]:
        """Delete `key`. Returns whether it was there. `expected`: only if it has this value. `fence`: as in `set`."""
        if expected is None and fence is None:
            return bool((yield requests.delete_key(key)))
        matches = txn.key(key).version > 0 if expected is None else txn.key(key).value == expected
        return (yield from commit("delete", txn.txn([matches], [txn.delete(key)]), fence)).succeeded

    def delete_prefix(self, prefix: Data, *, fence: Fence | None = None, timeout: Duration | None = None) -> Steps[int]:
        """Atomically delete all keys that begin with `prefix`. Returns how many there were. `fence`: as in `set`.

        Raises `InvalidRequest` if there are more than 4,096, or more than 4 MiB: then delete them in batches."""
        try:
            result = yield from commit("delete_prefix", txn.txn(then=[txn.delete(txn.prefix(prefix))]), fence)
        except InvalidRequest as error:
            if "one command changes" not in str(error):  # replicated state, so the text never changes
                raise
            raise InvalidRequest(
                f"delete_prefix: an atomic delete is limited to {MAX_CHANGED_KEYS} keys and {MAX_CHANGED_BYTES >> 20} "
                "MiB, so nothing was deleted; use longer prefixes, or `zraft-cli delete --prefix` to delete in batches"
            ) from None
        return int(result.results[0])

    def cas(
        self,
        key: Data,
        expected: Data | None,
        new: Data,
        *,
        lease: LeaseId = 0,
        ttl: Duration | None = None,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> Steps[bool]:
        """Set `key` to `new` if its value is `expected` (None: if it is absent). Returns whether it was.

        `lease`, `ttl` and `fence`: as in `set`. A key that does not match keeps its expiry."""
        if not lease and ttl is None and fence is None:
            return bool((yield requests.compare_and_set(key, expected, new)))
        matches = txn.key(key).version == 0 if expected is None else txn.key(key).value == expected
        put = txn.put(key, requests.checked_value(new), lease=txn.checked_expiry("cas", lease or 0, ttl))
        return (yield from commit("cas", txn.txn([matches], [put]), fence)).succeeded

    def range(
        self,
        prefix: Data | Keys,
        *,
        limit: int | None = None,
        order: Attribute[Any] | None = None,
        descending: bool = False,
        keys_only: bool = False,
        where: Iterable[Comparison] = (),
        revision: int = 0,
        stale: bool = False,
        timeout: Duration | None = None,
    ) -> Steps[Entries]:
        """Return all keys that begin with `prefix`, in order; `b""`: all keys. Other ranges: `zraft.txn.between`.

        The list that is returned also says how many keys the range has (`total`), whether `limit` left any out (`more`)
        and the store's revision at that time (`revision`); `limit=0` only counts them. The other parameters are those
        of `zraft.txn.range`; `revision` and `stale` those of `get`.

        What is larger than a page (4,096 keys or 1 MiB) is read page by page, all as of the revision of the first page.
        Only if the nodes forget that revision meanwhile, later pages show later writes; give a `revision` to have an
        error instead. `timeout` is for the whole.
        """
        read = txn.read(prefix, limit=limit, order=order, descending=descending, keys_only=keys_only, where=where)
        return (yield from read_pages(read, revision, stale))

    def compact_history(self, revision: int, *, timeout: Duration | None = None) -> Steps[int]:
        """Let nobody read the keys as they were before `revision`, nor watch from there. Returns the store's revision.

        The nodes forget old revisions by themselves when they take too much memory. This is for what must be gone."""
        present: int = yield requests.compact_history(revision)
        return present

    def txn(
        self,
        compare: Iterable[Comparison],
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        *,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> Steps[TxnResult]:
        """If all comparisons hold, do all operations of `then`, else all of `otherwise`, in one step.

        Nothing comes in between, and either all changes are made or none. `zraft.txn` has the parts:

            client.txn([key("a").value == "1"], then=[put("a", "2"), delete("b")], otherwise=[get("a")])

        All comparisons see the keys as they were before; an operation sees what those before it did. In one transaction
        a key can be put once, and none can be put and deleted. Limits: 128 comparisons or operations in a list, and
        4,096 keys or 4 MiB that are changed. `fence`: as in `set`; if it is lost, neither branch is executed.
        """
        return (yield from commit("txn", txn.txn(compare, then, otherwise), fence))

    # ---- leases --------------------------------------------------------------------------------------------------

    def grant_lease(self, ttl: Duration, lease: int = 0, *, timeout: Duration | None = None) -> Steps[LeaseState]:
        """Make a lease that ends `ttl` seconds after it was renewed last, at least 1. Nobody renews it by itself: see
        `lease`. `lease`: its id, any integer from -2^63 to 2^63-1; 0: the cluster chooses one."""
        state: LeaseState = yield leases.grant(ttl, lease)
        return state

    def renew_lease(self, lease: LeaseId, *, timeout: Duration | None = None) -> Steps[LeaseState]:
        """Renew a lease. Whoever relies on it has it for its `ttl` from when this was *called*, not answered. Raises
        `LeaseNotFound` if it has ended."""
        number = lease_id(lease)
        ttl, revision = yield leases.renew(number)
        if not ttl:
            raise LeaseNotFound(f"renew lease: lease {number} has expired, was revoked or never existed")
        return LeaseState(number, ttl, ttl, revision)

    def revoke_lease(self, lease: LeaseId, *, timeout: Duration | None = None) -> Steps[int]:
        """End a lease, and delete its keys in one revision, which is returned. Raises `LeaseNotFound`."""
        revision: int = yield leases.revoke(lease_id(lease))
        return revision

    def show_lease(self, lease: LeaseId, *, timeout: Duration | None = None) -> Steps[LeaseState]:
        """Return for how long a lease is left, and its keys. Raises `LeaseNotFound`."""
        state: LeaseState = yield leases.show(lease_id(lease))
        return state

    def leases(self, *, timeout: Duration | None = None) -> Steps[list[LeaseState]]:
        """Return all leases in the order of their ids, without their keys."""
        found: list[LeaseState] = []
        more = True
        while more:
            page, more = yield leases.page_of_leases(found[-1].id if found else None)
            found += page
        return found

    # ---- the cluster ---------------------------------------------------------------------------------------------

    def status(self, *, all_members: bool = False, timeout: Duration | None = None) -> Steps[list[dict[str, Any]]]:
        """Ask the nodes at the given endpoints about themselves, all at once. Returns one dict per node.

        `all_members`: ask those as well that joined later. A node that does not answer within 1 s (or `timeout`, if
        shorter) has None in all fields, and an `error`.
        """
        reports: list[dict[str, Any]] = yield Survey(all_members)
        return reports

    def members(self, *, timeout: Duration | None = None) -> Steps[list[dict[str, Any]]]:
        """The members as the leader knows them or, without one, the node that is furthest.

        Of each: `id`, `client`, `peer`, `role` ("voter" or "learner"), `outgoing` (it leaves with the change that is
        under way) and, if the leader said so, `match_index` (up to where it holds the log) and `active`.
        """
        return members_of((yield Survey(all_members=True)))

    def add_member(
        self, node: str, peer: str, client: str, *, learner: bool = False, timeout: Duration | None = None
    ) -> Steps[int]:
        """Add `node`, which runs with `join: true` at these addresses and waits, to the cluster.

        It gets the log as a learner and becomes a voter when it has caught up; `learner`: not before it is promoted.
        Returns, as all changes of the members do, the index of the change's first log entry once that is committed. The
        rest goes on by itself, whoever leads: see `members`. One change at a time: a second one is refused.
        Raises `InvalidRequest` with the reason if it is not that node which answers at both addresses, if it holds
        data, belongs to another cluster or is a member already.
        """
        return (yield from _change_members(requests.add_member(node, peer, client, learner), {node: client}))

    def remove_member(self, node: str, *, timeout: Duration | None = None) -> Steps[int]:
        """Take `node` out of the cluster; the leader, too, which then hands over. See `add_member`."""
        return (yield from _change_members(requests.remove_member(node), {}))

    def promote_member(self, node: str, *, timeout: Duration | None = None) -> Steps[int]:
        """Make a voter of the learner `node` when it has caught up. See `add_member`."""
        return (yield from _change_members(requests.promote_member(node), {}))

    def set_members(
        self,
        voters: Iterable[str],
        nodes: Mapping[str, Mapping[str, str]] | None = None,
        *,
        timeout: Duration | None = None,
    ) -> Steps[int]:
        """Have exactly these voters, from any set to any other in one step. `nodes`: the addresses of those that are no
        members yet, `{"n4": {"peer": "tcp://...", "client": "tcp://..."}}`. See `add_member`."""
        if isinstance(voters, str):
            raise TypeError("set_members: expected a list of node ids, not one")
        nodes = nodes or {}
        request = requests.set_members(voters, nodes)
        return (yield from _change_members(request, {node: given["client"] for node, given in nodes.items()}))

    def transfer_leadership(self, to: str | None = None, *, timeout: Duration | None = None) -> Steps[None]:
        """Ask the leader to hand over to node `to`, or to the one that it finds best."""
        yield requests.transfer_leadership(to)

    def finalize_upgrade(self, *, timeout: Duration | None = None) -> Steps[int]:
        """Enable the features of the version that all members now run, and return the cluster's feature level.

        After that no node can be rolled back to an older version. Idempotent. Raises `InvalidRequest`, and changes
        nothing, while a member is down or runs an older version."""
        try:
            return int((yield requests.finalize_upgrade()))
        except InvalidRequest as error:
            if "that this version knows" not in str(error):
                raise
            raise Unsupported("finalize upgrade: the leader runs an older version: upgrade all members first") from None

    # ---- one node ------------------------------------------------------------------------------------------------

    def inject_fault(self, endpoint: str, fault: Mapping[str, Any], *, timeout: Duration | None = None) -> Steps[None]:
        """Ask the node at `endpoint` to do `fault` to itself, where its config allows that."""
        yield _at(endpoint, requests.inject_fault(fault))

    def snapshot(self, endpoint: str, revision: int = 0, *, timeout: Duration | None = None) -> Steps[SavedSnapshot]:
        """Have the node at `endpoint` take a snapshot of its state, which lets it shorten its log; wait until it is
        durable. `revision`: the node first waits until its state is at least that new."""
        saved: SavedSnapshot = yield _at(endpoint, requests.snapshot(revision))
        return saved

    def read_snapshot(
        self, endpoint: str, index: int, offset: int, *, timeout: Duration | None = None
    ) -> Steps[tuple[bytes, int]]:
        """Some bytes of the snapshot of `index` on the node at `endpoint`, from `offset` on, and its whole size."""
        piece: tuple[bytes, int] = yield _at(endpoint, requests.read_snapshot(index, offset))
        return piece


OPERATIONS = Operations()


def _at(endpoint: str, request: Request) -> At:
    (address,) = resolve_endpoints([endpoint])
    return At(address, request)


def _change_members(request: Request, new_nodes: Mapping[str, str]) -> Steps[int]:
    """Ask for the change once each of the new nodes has said at its client address who it is."""
    for node, client in new_nodes.items():
        try:
            report = yield At(client, requests.status(), requests.NEW_MEMBER_SECONDS)
        except Unavailable:
            report = None
        requests.check_new_member(node, client, report)
    return int((yield request))


def describe(method: Callable[..., Any], operation: Callable[..., Any], owner: str) -> None:
    """Give the method of the class `owner` that runs `operation` its name, docstring and signature, for `help`."""
    update_wrapper(method, operation)
    del method.__dict__["__wrapped__"]  # it returns something else
    method.__qualname__ = f"{owner}.{operation.__name__}"
    result = method.__annotations__["return"].removeprefix("Steps[").removesuffix("]")
    method.__annotations__ = {**method.__annotations__, "return": result}
    signature = inspect.signature(operation).replace(return_annotation=result)
    method.__signature__ = signature  # type: ignore[attr-defined]
