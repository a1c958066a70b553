"""The tool in tests/mutation, which no tier runs."""

from pathlib import Path

from tests.mutation.mutants import mutants_of
from tests.mutation.scope import SCOPE

ROOT = Path(__file__).resolve().parents[3]
SOURCE = '''\
LIMIT = 5

def take(self, size: int | None) -> bool:
    """Not a statement."""
    text = f"{size + 1} é"; self.used -= size
    if not self.is_open and size < LIMIT:
        self.flush(
            force=True)
'''


def test_statements_are_deleted_and_expressions_changed():
    mutated = [mutant.apply(SOURCE) for mutant in mutants_of("file.py", SOURCE)]
    assert mutated == [
        SOURCE.replace(old, new)
        for old, new in [
            ("self.used -= size", "pass"),
            ("self.used -= size", "self.used += size"),
            ("not self.is_open and size < LIMIT", "(size < LIMIT)"),
            ("not self.is_open and size < LIMIT", "(not self.is_open)"),
            ("not self.is_open", "(self.is_open)"),
            ("size < LIMIT", "(size <= LIMIT)"),
            ("self.flush(\n            force=True)", "pass"),
            ("True", "(False)"),
        ]
    ]


def test_the_scope_names_existing_files():
    paths = [f"zraft/{pattern}" for patterns in SCOPE for pattern in patterns.split()]
    paths += [f"tests/unit/{name}" for tests in SCOPE.values() for name in tests.split()]
    assert [path for path in paths if not any(ROOT.glob(path))] == []
