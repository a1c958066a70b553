"""docs/SAFETY.md names the tests of each rule, and every planted mistake at the rule that it breaks."""

import re
from pathlib import Path

from zraft.sim.mutants import MUTANTS

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/SAFETY.md").read_text("utf-8")
ROWS = re.findall(r"^\| `([a-z-]+)` \|.*\| (.*?) \| (.*?) \|$", PAGE, re.MULTILINE)


def test_every_rule_names_a_file_of_tests():
    files = {name for _, tests, _ in ROWS for name in re.findall(r"`(.*?)`", tests)}
    assert files
    assert [name for name in sorted(files) if not (ROOT / "tests/unit" / name).is_file()] == []


def test_every_planted_mistake_stands_at_its_rule():
    told = {mutant: rule for rule, _, mutants in ROWS for mutant in re.findall(r"`(.*?)`", mutants)}
    assert told == {name: mutant.rule for name, mutant in MUTANTS.items()}
