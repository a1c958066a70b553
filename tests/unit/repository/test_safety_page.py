"""docs/SAFETY.md lists the tests and the mutants of each safety rule."""

import re
from pathlib import Path

import pytest

from zraft.sim.mutants import MUTANTS

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/SAFETY.md").read_text("utf-8")
RULES = dict(section.split("\n", 1) for section in PAGE.split("\n### ")[1:])


def listed(rule, label):
    item = RULES[rule].split(f"\n- {label}:")[1].split("\n- ")[0]
    return re.findall(r"`(.*?)`", item)


@pytest.mark.parametrize("rule", RULES)
def test_the_listed_tests_name_their_rule(rule):
    files = listed(rule, "Tests")
    assert files
    for name in files:
        assert rule in (ROOT / "tests/unit" / name).read_text("utf-8").replace("_", "-"), name


def test_every_mutant_is_listed_under_its_rule():
    documented = {mutant: rule for rule in RULES for mutant in listed(rule, "Mutants")}
    assert documented == {name: mutant.rule for name, mutant in MUTANTS.items()}
