"""What the second part of a code id covers. It decides about the last commands of replicas that were killed."""

import sys
from pathlib import Path

import pytest

from tests.unit.recipes.replicated.application import edited
from zraft.recipes.replicated.machine.code import is_same_code
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.store.layout import Layout, code_of

SOURCES = {
    "rates": """
import os
from functools import cache
BASE = 3
TAX = {"high": 19 + BASE}
SHIPPING = [4, 5]
DISCOUNT: tuple = ("day", 7)

for size, days in [("small", 12)]:
    TAX[size] = days

class Lazy:
    def __getattribute__(self, name):
        raise RuntimeError("the settings are not configured")

class Helper:
    settings = Lazy()

@cache
def rounded(amount, step=0.5, host=os.environ.get("SHOP_HOST"), settings=Lazy()):
    return Helper and round(amount, 2)

def unused():
    return 11
""",
    "shop": """
import os
from dataclasses import dataclass, field
from datetime import timedelta
from enum import Enum, auto
from pathlib import PurePosixPath
import rates
from rates import DISCOUNT as OFF, rounded
from rates import *
from zraft.recipes import command, query, register_type

PRICES = {"book": 10}
PRICES["pen"] = 2
PRICES.update(ink=6)
if True:
    grace = timedelta(days=30)
CURRENCY = "EUR"
HOST = os.environ.get("SHOP_HOST", "localhost")
SEEN = []
LABEL = "shown"

class Folder(PurePosixPath):
    pass

register_type(Folder, encode=str, decode=lambda cls, text: cls(text + ""))

class Size(Enum):
    SMALL = auto()
    LARGE = auto()

class Stage(Enum):
    OPEN = "open"

@dataclass
class Line:
    size: Size
    stage: Stage
    count: int = 1
    note: str = "none"

    def __lt__(self, other):
        return self.count < other.count

@dataclass
class Bill:
    total: int = 0
    lines: list[Line] = field(default_factory=list)

    def add(self, amount):
        self.total += amount

    @property
    def is_large(self):
        return self.total > 500

    def summary(self):
        return "a bill"

@dataclass
class Report:
    pages: int = 8

@dataclass
class Shop:
    bill: Bill = field(default_factory=Bill)
    limits = {"daily": 70}

    @command
    def buy(self, item, folder: Folder):
        SEEN.append(HOST)
        self.bill.add(rounded(PRICES[item] * rates.TAX["high"] + SHIPPING[0] - OFF[1]))
        return grace, CURRENCY, self.bill.is_large, self.limits["daily"]

    @query
    def report(self) -> Report:
        return LABEL, self.bill.summary()
""",
}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"book": 10', '"book": 20'),
        ('["pen"] = 2', '["pen"] = 3'),
        ("step=0.5", "step=0.25"),
        ('"small", 12', '"small", 13'),
        ("ink=6", "ink=7"),
        ("days=30", "days=31"),
        ('"EUR"', '"USD"'),
        ("19 +", "20 +"),
        ("BASE = 3", "BASE = 4"),
        ("[4, 5]", "[5, 5]"),
        ('"day", 7', '"day", 8'),
        ("amount, 2", "amount, 1"),
        ("+= amount", "+= amount + 1"),
        ("> 500", "> 600"),
        ("count < other", "count > other"),
        ("count: int = 1", "count: int = 2"),
        ('OPEN = "open"', 'OPEN = "new"'),
        ("SMALL = auto()\n    LARGE = auto()", "LARGE = auto()\n    SMALL = auto()"),
        ('"daily": 70', '"daily": 80'),
        ('text + ""', 'text + "/a"'),
    ],
)
def test_an_edit_that_commands_depend_on_changes_the_id(deploy, old, new):
    assert Model(deploy(**SOURCES).Shop).code != Model(deploy(**edited(SOURCES, old, new)).Shop).code


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("return 11", "return 12"),
        ('"shown"', '"hidden"'),
        ('"a bill"', '"the bill"'),
        ("pages: int = 8", "pages: int = 9"),
        ('PRICES = {"book": 10}', '# a comment\nPRICES: dict = {\n    "book": 10,\n}'),
        ('count: int = 1\n    note: str = "none"', 'note: str = "none"\n    count: int = 1'),
    ],
)
def test_other_edits_do_not(deploy, old, new):
    assert Model(deploy(**SOURCES).Shop).code == Model(deploy(**edited(SOURCES, old, new)).Shop).code


def test_unchanged_code_has_one_id_on_every_host_and_at_any_time(deploy, monkeypatch):
    first = Model(deploy(**SOURCES).Shop).code
    monkeypatch.setenv("SHOP_HOST", "web-2")
    shop = deploy(**SOURCES)
    shop.Shop().buy("book", shop.Folder())
    assert (shop.SEEN, Model(shop.Shop).code) == (["web-2"], first)


@pytest.mark.parametrize(
    "damage", [Path.unlink, lambda path: path.write_text("half a ("), lambda path: path.write_text("\0")]
)
def test_a_module_without_usable_source_still_has_an_id(deploy, damage):
    whole = Model(deploy(**SOURCES).Shop).code
    shop = deploy(**SOURCES)
    damage(Path(shop.__file__))
    assert is_same_code(Model(shop.Shop).code.partition(b"~")[0], whole)


def test_a_class_whose_dependencies_cannot_be_read_works_with_a_warning(deploy, caplog):
    chain = "".join(f"def step{number}(): return step{number + 1}()\n" for number in range(sys.getrecursionlimit()))
    cls = deploy(**edited(SOURCES, "def unused():", chain + "rounded = step0\ndef unused():")).Shop
    assert Model(cls).code == Model(cls).code
    assert ["does not cover" in each.getMessage() for each in caplog.records] == [True]


@pytest.mark.parametrize("code", [b"", b"3.11:0123456789ab", b"3.11:0123456789ab~01234567"])
def test_the_key_of_an_entry_keeps_the_id_and_ends_with_its_first_part(code):
    key = Layout(b"a+b~c").entry(1, 2, code)
    assert (code_of(key), key.rpartition(b"/")[2].partition(b"+")[2]) == (code, code.partition(b"~")[0])
