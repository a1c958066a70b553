"""What transactions are made of: keys, comparisons and operations. Users import them from `zraft.txn`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Any, Generic, NamedTuple, TypeVar

from zraft.client.durations import Duration
from zraft.client.leases import LeaseId, checked_ttl, lease_id
from zraft.client.requests import Data, KeyValue, Request, checked_bound, checked_key, checked_value, command
from zraft.client.values import Entries, key_value
from zraft.errors import InvalidRequest
from zraft.statemachine import txn_schema as operations
from zraft.statemachine.codec import Op, prefix_end
from zraft.statemachine.limits import MAX_INTEGER, MIN_SIGNED
from zraft.statemachine.txn_schema import Field, Operator, fields_of_transaction

T = TypeVar("T")


class Comparison:
    """What must hold for a transaction to do its operations. Made by comparing: ``key("a").version == 0``."""

    __slots__ = ("condition", "keys")

    def __init__(self, keys: Keys, condition: operations.Condition) -> None:
        self.keys = keys
        self.condition = condition

    def __bool__(self) -> bool:
        raise TypeError(
            "a comparison is for the nodes to decide: put several into a list, without `and`, `or` and `in`"
        )

    def __repr__(self) -> str:
        field, operator, operand = self.condition
        sign = {Operator.EQUAL: "==", Operator.UNEQUAL: "!=", Operator.LESS: "<", Operator.GREATER: ">"}
        return f"{self.keys!r}.{Field(field).name.lower()} {sign[Operator(operator)]} {operand!r}"


class Held(Comparison):
    """A comparison that is a fence: in a pending transaction it fails if another cluster replaces this one."""

    __slots__ = ()

    def __init__(self, comparison: Comparison) -> None:
        super().__init__(comparison.keys, comparison.condition)


class Attribute(Generic[T]):
    """An attribute of keys, to be compared by ``==``, ``!=``, ``<`` or ``>``, or to sort by."""

    __slots__ = ("_convert", "_keys", "field")

    def __init__(self, keys: Keys, field: int, convert: Callable[[T], bytes | int]) -> None:
        self._keys = keys
        self.field = field
        self._convert = convert

    def __eq__(self, operand: T) -> Comparison:  # type: ignore[override]
        return self._compare(Operator.EQUAL, operand)

    def __ne__(self, operand: T) -> Comparison:  # type: ignore[override]
        return self._compare(Operator.UNEQUAL, operand)

    def __lt__(self, operand: T) -> Comparison:
        return self._compare(Operator.LESS, operand)

    def __gt__(self, operand: T) -> Comparison:
        return self._compare(Operator.GREATER, operand)

    __hash__ = None  # type: ignore[assignment]

    def _compare(self, operator: int, operand: T) -> Comparison:
        converted = self._convert(operand)
        if isinstance(converted, int) and not MIN_SIGNED <= converted <= MAX_INTEGER:  # no frame can carry it
            raise InvalidRequest(f"numbers are compared with an int from {MIN_SIGNED} to {MAX_INTEGER}")
        return Comparison(self._keys, operations.Condition(self.field, int(operator), converted))


def _integer(number: int) -> int:
    if type(number) is not int:
        raise TypeError(f"revisions, versions and counts are compared with an int, not {type(number).__name__}")
    return number


class Keys:
    """The keys from `start` to before `end` (None: to the last key), as `key`, `prefix` and `between` make them.

    A comparison of one of the attributes must hold for each of the keys. If there is none, it is made for an absent
    key: its revisions, version and lease are 0, and no comparison of its value holds.
    """

    __slots__ = ("end", "start")

    def __init__(self, start: bytes, end: bytes | None) -> None:
        self.start = start
        self.end = end

    def __repr__(self) -> str:
        return f"Keys({self.start!r}, {self.end!r})"

    @property
    def value(self) -> Attribute[Data]:
        """The value. Compared byte by byte, not as a number."""
        return Attribute(self, int(Field.VALUE), checked_value)

    @property
    def create_revision(self) -> Attribute[int]:
        """The store's revision that created the key."""
        return Attribute(self, int(Field.CREATE_REVISION), _integer)

    @property
    def mod_revision(self) -> Attribute[int]:
        """The store's revision that last changed the key."""
        return Attribute(self, int(Field.MOD_REVISION), _integer)

    @property
    def version(self) -> Attribute[int]:
        """How often the key was written since its creation; 0: it is absent."""
        return Attribute(self, int(Field.VERSION), _integer)

    @property
    def lease(self) -> Attribute[LeaseId]:
        """The lease that the key belongs to; 0: none."""
        return Attribute(self, int(Field.LEASE), lease_id)

    @property
    def count(self) -> Attribute[int]:
        """How many keys there are."""
        return Attribute(self, int(Field.COUNT), _integer)


def key(name: Data) -> Keys:
    """This key alone. Raises `InvalidRequest` if it is too long."""
    start = checked_key(name)
    return Keys(start, start + b"\0")


def prefix(beginning: Data) -> Keys:
    """All keys that begin with this."""
    start = checked_key(beginning)
    return Keys(start, prefix_end(start))


def between(start: Data, end: Data | None = None) -> Keys:
    """The keys from `start` to before `end`; None: to the last key."""
    return Keys(checked_key(start), None if end is None else checked_bound(end))


entry = Keys(b"", None)
"""Stands for each entry of a range, to filter and sort them: ``range("a/", where=[entry.version > 1])``."""


class Operation(NamedTuple):
    """One step of a transaction, made by `put`, `delete`, `get`, `range` or `txn`.

    `convert`: makes the caller's result of the node's and the revision of the transaction. `fences`: as in
    `Request`."""

    fields: operations.Put | operations.Delete | operations.Read | operations.Transaction
    convert: Callable[[Sequence[Any], int], Any]
    fences: tuple[int, ...] = ()


class TxnResult(NamedTuple):
    """What became of a transaction.

    `succeeded`: whether all comparisons held, so that `then` was done and not `otherwise`. `results`: one for each
    operation that was done. `revision`: the store's after it; all changes of a transaction share it.
    """

    succeeded: bool
    results: list[Any]
    revision: int


class Ttl(int):
    """Milliseconds. It takes the place of a put's lease until `zraft.client.writes` has granted one."""


def checked_expiry(name: str, lease: LeaseId | None, ttl: Duration | None) -> int | None:
    """Return the lease field of a put for these arguments of the call `name`."""
    if ttl is None:
        return None if lease is None else lease_id(lease)
    if lease:
        raise InvalidRequest(f"{name}: give a lease or a ttl, not both")
    return Ttl(round(checked_ttl(ttl, name) * 1000))


def put(
    key: Data, value: Data | None, *, lease: LeaseId | None = 0, ttl: Duration | None = None, previous: bool = False
) -> Operation:
    """Set `key` to `value`, and attach it to `lease` (0: to none) or let it expire after `ttl`. None leaves the value,
    or the lease, as it is; then the key must exist. Its result is None; with `previous` the `KeyValue` that was
    replaced, if there was one."""
    given = None if value is None else checked_value(value)
    fields = operations.Put(checked_key(key), given, checked_expiry("put", lease, ttl), bool(previous))
    return Operation(fields, lambda result, revision: None if result[0] is None else key_value(result[0]))


def delete(keys: Data | Keys, *, previous: bool = False) -> Operation:
    """Delete a key, or all of several keys. Its result is how many there were; with `previous` the list of them."""
    if not isinstance(keys, Keys):
        keys = key(keys)

    def convert(result: Sequence[Any], revision: int) -> int | list[KeyValue]:
        return list(map(key_value, result[1])) if previous else int(result[0])

    return Operation(operations.Delete(keys.start, keys.end, previous), convert)


def get(name: Data) -> Operation:
    """Read a key. Its result is the value, None if the key is absent."""
    keys = key(name)

    def convert(result: Sequence[Any], revision: int) -> bytes | None:
        return result[0][0][1] if result[0] else None

    return Operation(operations.Read(keys.start, keys.end), convert)


def range(
    keys: Data | Keys,
    *,
    limit: int | None = None,
    order: Attribute[Any] | None = None,
    descending: bool = False,
    keys_only: bool = False,
    where: Iterable[Comparison] = (),
) -> Operation:
    """Read all keys that begin with `keys`, or other ones: see `prefix`, `between`, `key`. Its result is `Entries`.

    `limit`: return at most so many. `order`: sort by ``entry.version`` or another attribute, but not by the value;
    None: by key. `keys_only`: leave the values empty. `where`: return only entries for which all of these hold, such as
    ``entry.mod_revision > 7``.
    """
    fields = read(keys, limit=limit, order=order, descending=descending, keys_only=keys_only, where=where)

    def convert(result: Sequence[Any], revision: int) -> Entries:
        return Entries(map(key_value, result[0]), result[1], result[2], revision)

    return Operation(fields, convert)


def read(
    keys: Data | Keys,
    *,
    limit: int | None = None,
    order: Attribute[Any] | None = None,
    descending: bool = False,
    keys_only: bool = False,
    where: Iterable[Comparison] = (),
) -> operations.Read:
    """What a node is told of a `range`."""
    if not isinstance(keys, Keys):
        keys = prefix(keys)
    if not (order is None or isinstance(order, Attribute)):
        raise TypeError("range: `order` takes an attribute of `zraft.txn.entry`, such as `entry.version`")
    if limit not in (None, inf) and not isinstance(limit, int):
        raise InvalidRequest(f"range: `limit` must be an int or None, not {type(limit).__name__}")
    if isinstance(limit, int) and limit > MAX_INTEGER:
        raise InvalidRequest(f"range: `limit` is at most {MAX_INTEGER}")
    comparisons = list(where)
    if any(getattr(comparison, "keys", None) is not entry for comparison in comparisons):
        raise InvalidRequest("range: `where` takes comparisons of `zraft.txn.entry`, such as `entry.version > 1`")
    conditions = tuple([comparison.condition for comparison in comparisons])
    field = 0 if order is None else order.field
    return operations.Read(keys.start, keys.end, limit, field, descending, keys_only, conditions)


def txn(
    compare: Iterable[Comparison] = (), then: Iterable[Operation] = (), otherwise: Iterable[Operation] = ()
) -> Operation:
    """A transaction within another one. Its result is a `TxnResult`."""
    all_compared = _all_of(Comparison, compare, "comparisons, such as key('a').version == 0")
    comparisons = tuple([(each.keys.start, each.keys.end, *each.condition) for each in all_compared])
    branches = [_all_of(Operation, branch, "operations, such as put") for branch in (otherwise, then)]

    def convert(result: Sequence[Any], revision: int) -> TxnResult:
        holds, results = result
        steps = zip(branches[bool(holds)], results, strict=True)
        return TxnResult(holds, [step.convert(each, revision) for step, each in steps], revision)

    done, not_done = [tuple([operation.fields for operation in branch]) for branch in reversed(branches)]
    fences = tuple([at for at, each in enumerate(all_compared) if isinstance(each, Held)])
    return Operation(operations.Transaction(comparisons, done, not_done), convert, fences)  # type: ignore[arg-type]


def _all_of(kind: type[T], given: Iterable[T], what: str) -> list[T]:
    """Operations are tuples, so that one without a list around it would be taken for a list."""
    parts = list(given)
    for part in parts:
        if not isinstance(part, kind):
            raise TypeError(f"txn: expected a list of {what}, not {type(part).__name__}")
    return parts


def transaction(operation: Operation, name: str = "txn") -> Request:
    """The request that does what `txn` made; answered by its `TxnResult`. Raises `InvalidRequest`."""
    assert isinstance(operation.fields, operations.Transaction)
    arguments = fields_of_transaction(operation.fields)
    request = command(name, Op.TRANSACTION, arguments, lambda result: operation.convert(result[2:], result[1]))
    return request._replace(fences=operation.fences) if operation.fences else request
