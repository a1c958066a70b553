"""`zraft.testing.check` accepts deterministic classes, and names the call that breaks a rule."""

import itertools
import random
import subprocess
import sys
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial

import pytest

from zraft.recipes import command, query
from zraft.testing import check

pytestmark = pytest.mark.slow

IDS = itertools.count()
CONSTANT = []
SOURCES = {
    "set order": lambda: list(set("abcdefgh")),
    "day": lambda: time.time() // 86_400,
    "year": lambda: datetime.now(UTC).year,
    "time zone": lambda: datetime.fromtimestamp(0).hour,
    "random": random.random,
    "rare": lambda: random.random() < 1e-9,
    "global": IDS.__next__,
    "object": object,
    "import": lambda: __import__("zraft.missing"),
    "hang": lambda: time.sleep(60),
}


@dataclass
class Sample:
    items: list = field(default_factory=list)
    other: list = field(default_factory=list)

    @command
    def add(self, item):
        print("output does not disturb the check")
        self.items.append(item)

    @command
    def pop(self):
        return self.items.pop()

    @command
    def store(self, source):
        self.items.append(SOURCES[source]())

    @command
    def give(self, source):
        return SOURCES[source]()

    @command
    def share(self):
        self.other = self.items

    @command
    def keep_constant(self):
        was_kept, self.other = self.other is CONSTANT, CONSTANT
        return was_kept

    @query
    def smallest(self):
        self.items.sort()
        return self.items[0]


def test_deterministic_calls_pass_even_if_they_raise():
    assert (
        check(Sample, [("pop",), ("share",), (Sample.add, (1, 2)), partial(Sample.add, item=(3,)), ("smallest",)])
        is None
    )


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    ("calls", "message"),
    [
        ([("add", 1), ("store", "set order")], r"^call 2, Sample.store\('set order'\): the state .* order of a set"),
        pytest.param([("give", "day")], r"reads the clock with time.time\(\)", marks=pytest.mark.thorough),
        pytest.param([("give", "year")], r"reads the clock with datetime.now\(\)", marks=pytest.mark.thorough),
        pytest.param([("give", "time zone")], r"differs \(0 != 13\) between processes", marks=pytest.mark.thorough),
        pytest.param([("store", "random")], "random values", marks=pytest.mark.thorough),
        pytest.param([("give", "rare")], "random values", marks=pytest.mark.thorough),
        pytest.param([("give", "global")], r"\(0 != 1\) .* global variables", marks=pytest.mark.thorough),
        pytest.param([("keep_constant",)] * 2, "^call 2, .* after a restore", marks=pytest.mark.thorough),
        ([("add", 2), ("add", 1), ("smallest",)], "^call 3, .* the query changed the state"),
        pytest.param(
            [("store", "object"), ("pop",)], "^call 1, .* Sample.items cannot be replicated", marks=pytest.mark.thorough
        ),
        pytest.param([("give", "object")], "its result cannot be replicated", marks=pytest.mark.thorough),
        pytest.param([("give", "import")], "would fail with ModuleNotFoundError", marks=pytest.mark.thorough),
    ],
)
def test_a_broken_rule_is_found(calls, message):
    with pytest.raises(AssertionError, match=message):
        check(Sample, calls)


def test_a_command_that_hangs_times_out():
    with pytest.raises(AssertionError, match="timed out"):
        check(Sample, [("give", "hang")], timeout=0.5)


def test_misuse_is_explained():
    class Local(Sample):
        pass

    with pytest.raises(TypeError, match="top level"):
        check(Local, [("pop",)])
    for calls, message in [(["pop"], "as a tuple"), ([("add",)], "missing a required"), ([], "is empty")]:
        with pytest.raises(TypeError, match=message):
            check(Sample, calls)


PROGRAM = """
from dataclasses import dataclass
from zraft.recipes import command
from zraft.testing import check

@dataclass
class Hasher:
    @command
    def run(self):
        return hash("text")

def test_it():
    check(Hasher, [("run",)])
"""


@pytest.mark.sample(1)
@pytest.mark.thorough
@pytest.mark.parametrize(
    ("arguments", "ending"),
    [
        (["app/program.py"], "if __name__ == '__main__': test_it()"),
        (["app/program.py"], "test_it()"),
        (["-m", "app.program"], "test_it()"),
        (["-I", "-m", "pytest", "--import-mode=importlib", "app/program.py"], ""),
    ],
)
def test_classes_in_scripts_and_test_modules_are_found(tmp_path, arguments, ending):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/program.py").write_text(PROGRAM + ending)
    done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=50)
    assert "AssertionError: call 1, Hasher.run(): the result differs" in done.stdout + done.stderr
