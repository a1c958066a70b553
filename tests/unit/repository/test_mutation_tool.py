"""The tool in tests/mutation, which no tier runs."""

from tests.mutation.__main__ import unit_tests_of
from tests.mutation.mutants import mutants_of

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


def test_the_nearest_tests_of_a_module_run_first(tmp_path):
    expected = ("a/b/test_log.py", "a/b/test_log_crash.py", "a/b/test_disk.py", "a/b/test_logins.py", "a/test_a.py")
    for name in (*expected, "a/b/harness.py", "a/c/test_log.py", "test_messages.py"):
        path = tmp_path / "tests/unit" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    assert unit_tests_of(tmp_path, "zraft/a/b/log.py") == expected
    assert unit_tests_of(tmp_path, "zraft/messages.py") == ("test_messages.py",)
    assert unit_tests_of(tmp_path, "zraft/untested/log.py") == ()
