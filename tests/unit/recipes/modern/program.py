"""A replicated class, its next version, and handlers. Add to it whatever a new version of Python brings."""

import copy
import inspect
import itertools
import math.integer
from collections.abc import Buffer, Callable
from dataclasses import dataclass, field
from functools import Placeholder, partial
from string.templatelib import Template
from typing import (
    TYPE_CHECKING,
    NotRequired,
    ReadOnly,
    Self,
    TypedDict,
    TypeForm,
    TypeIs,
    Unpack,
    disjoint_base,
    override,
)
from warnings import deprecated

lazy from _typeshed import SupportsRead

from zraft.recipes import command, query
lazy import tests.unit.recipes.modern.prices
lazy from tests.unit.recipes.modern.models import Cash, Coupon, Gift, Note, Size
lazy from tests.unit.recipes.modern.prices import price_of

if TYPE_CHECKING:
    from decimal import Context

    from zraft.recipes import Item, Partition

MISSING = sentinel("MISSING")

type Shelf[K = str, *Ts = *tuple[()], **P = ...] = dict[K, list[Line[Size]]]
type Remark = Note | Context | SupportsRead[str]
type Tree = list[Tree] | int


class Options(TypedDict, extra_items=Gift):
    wrapped: ReadOnly[NotRequired[bool]]


class Closed(TypedDict, closed=True):
    count: int


@disjoint_base
@dataclass(frozen=True, slots=True)
class Line[T = Coupon]:
    item: str = field(doc="What was sold.")
    detail: T
    parent: Line[T] | None = None


def is_text(value: object) -> TypeIs[str]:
    return isinstance(value, str)


def render(template: Template) -> str:
    return "".join(part if is_text(part) else format(part.value, part.format_spec) for part in template)


@dataclass
class Till[M: (int, Cash)]:
    limits: frozendict[str, int] = frozendict()
    earlier: list[frozendict[str, int]] = field(default_factory=list)
    shelf: Shelf = field(default_factory=dict)
    remarks: list[Remark] = field(default_factory=list)
    paid: list[M] = field(default_factory=list)
    tree: Tree = 0
    buffer: bytearray = field(default_factory=bytearray)
    total: int = 0

    @command
    def sell[D](self, item: str, detail: D, /, count: int | MISSING = MISSING, **options: Unpack[Options]) -> str:
        try:
            price = price_of(item) + tests.unit.recipes.modern.prices.PRICES["tea"] - 3
        except KeyError, TypeError:
            return f"no {f'{item!r}'}"
        line = Line(item, detail)
        self.shelf.setdefault(item, []).append(copy.replace(line, parent=line))
        self.total += price * (1 if count is MISSING else count)
        self.remarks += options.values()
        return render(t"{item}: {self.total:03}")

    @command
    def limit(self, changes: frozendict[str, int], *more: *tuple[Closed, ...]) -> frozendict[str, int]:
        self.earlier.append(self.limits)
        self.limits |= {**each for each in (changes, *more)}
        return self.limits

    @command
    def undo(self) -> frozendict[str, int]:
        self.limits = self.earlier.pop()
        return self.limits

    @command
    def note(self, remark: Remark, money: M, source: SupportsRead[str] | Context | None = None) -> None:
        def checked[V](value: V, form: TypeForm[V] | Context = None) -> V:
            return value

        self.remarks.append(checked(remark))
        self.paid.append(money)

    @deprecated("use sell", category=None)
    @command
    def pair(self, data: Buffer, part: slice[int] | None = None) -> bytes:
        self.buffer += data
        pairs = list(itertools.batched(sorted(set(self.buffer)), 2, strict=False))
        self.tree = [*each for each in pairs] + list(map(math.integer.gcd, [4], [6], strict=True))
        match len(pairs):
            case 0:
                return b""
            case _:
                return self.buffer.take_bytes(1)

    @query
    def show(self, form: TypeForm[int] | Callable[[Context], int] | None = None) -> str:
        return repr(self)


@dataclass
class NextTill[M: (int, Cash)](Till[M]):
    version = 2
    undone: int = 0

    @override
    @command
    def undo(self) -> frozendict[str, int]:
        self.undone += 1
        return super().undo()

    @classmethod
    def migrate(cls, old: Till[M] | Context) -> Self:
        return cls(**{**each for each in (vars(old), {"total": 2 * old.total})})


@dataclass
class Unordered[T]:
    """Its command depends on the order of a set."""

    groups: list[tuple[T, ...]] = field(default_factory=list)

    @command
    def split(self, items: list[T]) -> None:
        self.groups = list(itertools.batched({*each for each in [items]}, 2, strict=True))


def calls():
    return [
        (Till.sell, "tea", Size.LARGE),
        partial(Till.sell, "cake", Coupon(5), count=2, card=Gift("bob")),
        (Till.sell, "coffee", None),
        (Till.limit, frozendict(tea=4)),
        (Till.limit, frozendict(tea=400), {"count": 1}),
        (Till.note, Note("late"), Cash(7)),
        (Till.pair, bytearray(b"cab")),
        (Till.undo,),
        (Till.show,),
    ]


# ---- handlers ------------------------------------------------------------------------------------------------------

handled = []


def handle[T: Item | Partition = Item](subject: T, source: SupportsRead[str] | MISSING = MISSING) -> Remark:
    handled.append(subject)
    return render(t"{price_of('tea')}")


async def handle_later[T: Item | Partition](subject: T, *rest: *tuple[Context, ...]) -> Remark:
    return handle(subject)


def handle_second(first: Context | None, subject: Item | Partition, third: int) -> Remark:
    return handle(subject)


class Handler[T]:
    @deprecated("use handle", category=None)
    def __call__(self, subject: Item | T, **options: Unpack[Options]) -> Remark:
        return handle(subject)


@inspect.markcoroutinefunction
def handle_marked(subject: Item | Partition) -> Context:
    return handle_later(subject)


HANDLERS = [handle, partial(handle_second, None, Placeholder, 3), Handler[int]()]
ASYNC_HANDLERS = [handle_later, partial(handle_later, Placeholder, None), handle_marked]
