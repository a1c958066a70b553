"""Classes that the program imports lazily, and names only in annotations."""

from dataclasses import dataclass
from enum import Enum


class Size(Enum):
    SMALL = 1
    LARGE = 2


@dataclass(frozen=True)
class Note:
    text: str


@dataclass(frozen=True)
class Coupon:
    percent: int


@dataclass(frozen=True)
class Gift:
    to: str


@dataclass(frozen=True)
class Cash:
    cents: int
