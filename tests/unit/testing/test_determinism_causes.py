"""`check` names the line that reads the clock or depends on a set, runs migrations, and prepares its processes."""

import email.utils
import inspect
import logging
import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from tests.wording import facts
from zraft.recipes import command, query
from zraft.testing import check

thorough = pytest.mark.thorough


@dataclass
class Hold:
    owner: str
    until: datetime


@dataclass
class Holds:
    until: dict[str, float] = field(default_factory=dict)
    names: dict[str, None] = field(default_factory=dict)
    last: Hold | None = None

    @command
    def hold(self, seat, until):
        if self.until.get(seat, 0) > time.time():
            return False
        self.until[seat] = until
        return True

    @command
    def choose(self, names):
        return next(iter(set(names)))

    @command
    def is_old(self):
        return email.utils.parsedate(email.utils.formatdate())[0] > 1980

    @command
    def record(self, hold: Hold, price: Decimal):
        logging.getLogger(__name__).error("recording %s", hold)
        email.utils.formatdate()  # a library may read the clock without effect
        self.names |= dict.fromkeys(sorted({hold.owner, "bob"}))
        self.last = hold
        return sorted(self.names), set(self.names), price

    @query
    def seconds_left(self):
        return self.last.until.timestamp() - time.time()


@dataclass
class HoldsV2(Holds):
    version = 2
    visits: int = 0

    @command
    def visit(self):
        assert self.names, "the earlier calls ran"
        return self.choose(self.names)


@dataclass
class Stamped(Holds):
    version = 2

    @classmethod
    def migrate(cls, old):
        return cls(until={name: time.time() // 1e9 for name in sorted(old.names)})


@dataclass
class Listed(Holds):
    version = 2

    @classmethod
    def migrate(cls, old):
        return cls(until=dict.fromkeys(set(old.names), 0.0))


@dataclass
class Broken(Holds):
    version = 2

    @classmethod
    def migrate(cls, old):
        return cls(until={"first": old.until["missing"]})


@dataclass
class Created:
    at: float = field(default_factory=time.time)

    @query
    def get(self):
        return self.at


@dataclass
class Unannotated:
    seen = {}

    @command
    def see(self, name):
        self.seen[name] = True


RECORD = (Holds.record, Hold("alice", datetime(2020, 1, 1, tzinfo=UTC)), Decimal("1.50"))


def place(function, text):
    lines, first = inspect.getsourcelines(function)
    return re.escape(f"{__file__}:{first + next(n for n, line in enumerate(lines) if text in line)}")


@thorough
def test_logging_libraries_and_queries_may_read_the_clock_and_sets_may_be_sorted_or_returned():
    assert check(HoldsV2, [RECORD, (Holds.seconds_left,), "upgrade", RECORD], previous=Holds) is None


@dataclass
class Seen(Holds):
    seen: set[str] = field(default_factory=set)


@thorough
def test_sets_that_a_new_object_would_refuse_are_reported():
    with pytest.raises(AssertionError, match=r"^Seen\.seen .* use a dict"):
        check(Seen, [RECORD])
    with pytest.raises(TypeError, match=r"argument of Holds\.choose .* use a dict"):
        check(Holds, [(Holds.choose, {"a"})])


@pytest.mark.thorough
def test_a_read_of_the_clock_is_located_although_it_changes_no_result():
    with pytest.raises(AssertionError, match=rf"^call 1, .*time\.time\(\) at {place(Holds.hold, 'time()')}"):
        check(Holds, [(Holds.hold, "12A", 100.0)])


@thorough
def test_a_read_of_the_clock_in_a_library_is_located_if_it_can_change_a_result():
    with pytest.raises(AssertionError, match=rf"True != False.*formatdate\(\) at {place(Holds.is_old, 'formatdate')}"):
        check(Holds, [(Holds.is_old,)])


@thorough
def test_a_default_that_reads_the_clock_is_found():
    with pytest.raises(AssertionError, match=r"^Created\(\): .*time\.time\(\) .*default"):
        check(Created, [(Created.get,)])


@thorough
def test_state_that_a_checkpoint_would_lose_is_reported():
    with pytest.raises(AssertionError, match=r"^Unannotated\(\): .*seen"):
        check(Unannotated, [(Unannotated.see, "alice")])


@pytest.mark.sample(1)
@thorough
@pytest.mark.parametrize("names", [["alice", "bob"], [1, 2]])
def test_dependence_on_the_order_of_a_set_is_located(names):
    with pytest.raises(AssertionError, match=f"^call 1, .*order of a set.* {place(Holds.choose, 'iter')}"):
        check(Holds, [(Holds.choose, names)])


@pytest.mark.sample(1)
@thorough
@pytest.mark.parametrize(
    ("cls", "calls", "message"),
    [
        (Stamped, [RECORD], f"^the upgrade from Holds to Stamped: .*clock.* {place(Stamped, 'time()')}"),
        (Listed, [RECORD], f"^the upgrade .*order of a set.* {place(Listed, 'fromkeys')}"),
        (Broken, [], "^the upgrade .*KeyError"),
        (HoldsV2, [RECORD, "upgrade", (HoldsV2.visit,)], r"^call 3, HoldsV2.visit\(\): .*order of a set"),
    ],
    ids=["clock", "set", "exception", "afterwards"],
)
def test_an_upgrade_runs_at_its_place(cls, calls, message):
    with pytest.raises(AssertionError, match=message):
        check(cls, calls, previous=Holds)


def test_misuse_of_previous_and_setup_is_explained():
    with pytest.raises(TypeError, match=facts("upgrade ... previous")):
        check(Holds, ["upgrade"])
    with pytest.raises(TypeError, match=facts("upgrade ... once")):
        check(HoldsV2, ["upgrade", "upgrade"], previous=Holds)
    with pytest.raises(TypeError, match="version"):
        check(Holds, [], previous=HoldsV2)
    with pytest.raises(AttributeError, match=facts("visit ... upgrade")):
        check(HoldsV2, [(HoldsV2.visit,)], previous=Holds)
    with pytest.raises(TypeError, match=facts("lambda ... top level")):
        check(Holds, [RECORD], setup=lambda: None)


def run(folder, files, *arguments):
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    environment = {**os.environ, "DJANGO_SETTINGS_MODULE": ""}
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100)


DJANGO_PROJECT = {
    "settings.py": "INSTALLED_APPS = ['shop']\nSECRET_KEY = 'test'\nUSE_TZ = True",
    "prepare.py": """
import django, django.conf

def configure():
    django.conf.settings.configure(INSTALLED_APPS=["shop"])
    django.setup()
""",
    "shop/__init__.py": "",
    "shop/models.py": """
from django.db import models

class Ticket(models.Model):
    pass
""",
    "shop/seats.py": """
from dataclasses import dataclass
from django.utils import timezone
from shop.models import Ticket
from zraft.recipes import command

@dataclass
class Seats:
    @command
    def label(self):
        return Ticket._meta.label

    @command
    def expire(self):
        timezone.now()
""",
    "shop/tests.py": """
from django.test import SimpleTestCase, override_settings
from shop.seats import Seats
from zraft.testing import check

class Tests(SimpleTestCase):
    @override_settings(DEBUG=True)
    def test_clock(self):
        with self.assertRaisesRegex(AssertionError, r"call 2, .*timezone.now.* at .*seats.py:15"):
            check(Seats, [(Seats.label,), (Seats.expire,)])
""",
}


@thorough
def test_django_is_set_up_automatically(tmp_path):
    done = run(tmp_path, DJANGO_PROJECT, "-m", "django", "test", "--settings=settings")
    assert done.returncode == 0 and "Ran 1 test" in done.stderr, done.stderr


@pytest.mark.long
@thorough
def test_setup_runs_before_the_import_and_is_suggested(tmp_path):
    program = """
import prepare; prepare.configure()
from shop.seats import Seats
from zraft.testing import check
check(Seats, [(Seats.label,)], setup=prepare.configure)
print("passed")
check(Seats, [(Seats.label,)])
"""
    done = run(tmp_path, DJANGO_PROJECT, "-c", program)
    assert done.stdout == "passed\n", done.stderr
    assert re.search("TypeError: .*`setup`.*ImproperlyConfigured", done.stderr)


SCRIPT = """
from __future__ import annotations
from dataclasses import dataclass
from zraft.recipes import command
from zraft.testing import check

@dataclass
class Item:
    name: str

@dataclass
class Box:
    item: Item | None = None

    @command
    def put(self, item: Item):
        self.item = item
        return hash(item.name) if self.version == 2 else None

    version = 1
"""


@pytest.mark.long
@thorough
def test_a_class_that_needs_no_django_is_checked_although_its_setup_fails(tmp_path):
    program = """
import os, django
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
os.remove("settings.py")
from box import *
check(Box, [(Box.put, Item("a"))])
print("passed")
from shop.seats import Seats
check(Seats, [(Seats.label,)])
"""
    done = run(tmp_path, {**DJANGO_PROJECT, "box.py": SCRIPT}, "-c", program)
    assert done.stdout == "passed\n", done.stderr
    assert re.search(r"TypeError: .*django.setup\(\) failed .*settings", done.stderr)


@pytest.mark.long
@thorough
def test_a_script_without_a_guard_checks_both_versions(tmp_path):
    ending = """
check(Box, [(Box.put, Item("a"))])

@dataclass
class BoxV2(Box):
    version = 2

check(BoxV2, [(Box.put, Item("a")), "upgrade", (Box.put, Item("b"))], previous=Box)
"""
    done = run(tmp_path, {"script.py": SCRIPT + ending}, "script.py")
    assert "AssertionError: call 3, BoxV2.put(Item(name='b')): the result differs" in done.stderr
