"""An application written against 0.4.0, whose credentials are restricted to `warehouse/`. It uses only that API.

Tests load it into evaluator.py to run it with either version. Stored log entries identify the bytecode of the commands
of `Stock`, so never change that class.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, auto
from pathlib import PurePosixPath
from typing import NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import BaseModel

from zraft import Client, InvalidRequest, txn
from zraft.recipes import Lock, Replicated, command, query, register_type

YEAR_SECONDS = 365 * 86400
"""The TTL of everything that must still exist when a test reads the stored data."""

MAX_PARCELS = 100

_held: list[Lock] = []  # an unreferenced lock would be released

register_type(PurePosixPath, encode=str, decode=lambda cls, text: cls(text))


class Size(Enum):
    SMALL = auto()
    LARGE = auto()


class Care(Flag):
    FRAGILE = auto()
    COLD = auto()


class Shelf(NamedTuple):
    aisle: str
    level: int


class Supplier(BaseModel):
    name: str
    country: str = "DE"


@dataclass
class Parcel:
    id: UUID
    size: Size
    care: Care
    shelf: Shelf
    supplier: Supplier
    label: PurePosixPath
    price: Decimal
    arrived: datetime
    expires: date
    pickup: time
    transit: timedelta
    tags: set[str]
    batches: frozenset[int]
    barcode: bytearray
    serial: int


def parcel(number: int) -> Parcel:
    """Return a value that has every type of the extended format."""
    return Parcel(
        id=UUID(int=number),
        size=Size.LARGE,
        care=Care.FRAGILE | Care.COLD,
        shelf=Shelf("A", number),
        supplier=Supplier(name="Tea Ltd"),
        label=PurePosixPath("labels/tea.pdf"),
        price=Decimal("1.50"),
        arrived=datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        expires=date(2030, 1, 2),
        pickup=time(8, 15, tzinfo=timezone(timedelta(hours=2))),
        transit=timedelta(days=2, microseconds=3),
        tags={"tea"},
        batches=frozenset([1, 2]),
        barcode=bytearray(b"\0\xff"),
        serial=2**64 + number,
    )


@dataclass
class Stock:
    parcels: list[Parcel] = field(default_factory=list)

    @command
    def receive(self, parcel: Parcel, copies: int = 1) -> int:
        self._check_room(copies)
        self.parcels += [parcel] * copies
        return len(self.parcels)

    @command
    def postpone(self, seconds: int) -> None:
        self.parcels[-1].arrived = datetime.fromtimestamp(seconds, timezone.utc)

    @query
    def listed(self) -> list[Parcel]:
        return self.parcels

    def _check_room(self, copies: int) -> None:
        if len(self.parcels) + copies > MAX_PARCELS:
            raise ValueError("the warehouse is full")


def store(client: Client, prefix: str) -> None:
    """Store a typed replicated object, incremented keys, and a lock whose lease names this process."""
    client = client.namespace(f"{prefix}/")
    with Replicated(client, "stock", Stock) as stock:
        stock.call.receive(parcel(1))
        stock.checkpoint()
        stock.call.receive(parcel(2))
    client.set("count", "40", ttl=YEAR_SECONDS)
    client.increment("count", 2)
    client.txn([], [txn.increment("debt", -7)])
    hold(client, "lock")


def hold(client: Client, name: str) -> None:
    _held.append(Lock(client, name, ttl=YEAR_SECONDS))
    _held[-1].acquire()


def contents(admin: Client) -> dict[str, object]:
    """Return all keys with their metadata, the leases with their owners, the lock holders, the quotas and the usage."""
    entries = admin.range("")
    locks = [each.key.rpartition(b"/")[0] for each in entries if b"/lock/" in each.key]
    usage = admin.usage()
    return {
        "keys": [
            [each.key.hex(), each.value.hex(), each.version, each.create_revision, each.mod_revision, each.lease]
            for each in entries
        ],
        "leases": [[lease.id, lease.ttl, lease.owner] for lease in admin.leases()],
        "holders": [[each.token, each.host, each.pid] for name in locks for each in Lock(admin, name).holders()],
        "quotas": [[each.prefix.decode(), each.quota_bytes, each.used_bytes] for each in admin.quotas()],
        "usage": [usage.keys, usage.key_bytes, usage.leases, usage.lease_bytes],
    }


def work(client: Client, stock: Replicated[Stock]) -> list[object]:
    """Use each feature of level 4 once. Return the new count, the number of parcels, and the texts of two rejections.

    `warehouse/limited/` must have a quota of less than 1,000 bytes.
    """
    with Lock(client, "warehouse/lock") as lock:
        assert [holder.pid is not None for holder in lock.holders()] == [True]
        count = client.increment("warehouse/count")
        client.set("warehouse/text", "tea", fence=lock)
    too_large = _rejection(client.set, "warehouse/limited/large", bytes(1000))
    return [count, stock.call.receive(parcel(count)), too_large, _rejection(client.increment, "warehouse/text")]


def _rejection(call, *arguments: object) -> str | None:
    try:
        call(*arguments)
    except InvalidRequest as error:
        return str(error)
    return None
