"""Continuous integration runs bin/test on the newest supported Python. The interpreters here are stand-ins."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[3] / ".ci/newest-python"
TOOLS = ("bash", "cat", "cp", "dirname", "env", "git", "mkdir", "mktemp", "rm", "sed", "tail", "tar")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (SCRIPT.exists() and shutil.which("git")), reason="needs git, and a clone"),
]


def write_program(path, body):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.fixture
def run_step(tmp_path):
    """The newest Python is 3.99. The PATH has only a broken shim for it, and `python3` is older."""
    checkout = tmp_path / "a checkout"
    write_program(checkout / "bin/test", 'echo "$ZRAFT_PYTHON"; cat *.txt; rm new.txt; exit 7')
    write_program(tmp_path / "shims/python3.99", "echo not installed >&2; exit 127")
    write_program(tmp_path / "shims/python3", f'exec "{sys.executable}" "$@"')
    write_program(tmp_path / "newest", "echo /newest/python")
    for tool in TOOLS:
        (tmp_path / "shims" / tool).symlink_to(shutil.which(tool))
    shutil.copytree(SCRIPT.parent, checkout / ".ci")
    (checkout / "setup.cfg").write_text("".join(f"    Programming Language :: Python :: 3.{n}\n" for n in (10, 99)))
    (checkout / ".gitignore").write_text("ignored.txt")
    for name in ("changed", "deleted", "ignored"):
        (checkout / f"{name}.txt").write_text("old\n")
    options = {"cwd": checkout, "env": {"PATH": f"{tmp_path}/shims:{tmp_path}/more", "TMPDIR": str(tmp_path)}}
    subprocess.run("git init --quiet && git add .", shell=True, check=True, **options)
    (checkout / "deleted.txt").unlink()
    for name in ("changed", "new"):
        (checkout / f"{name}.txt").write_text(f"{name}\n")
    return lambda: subprocess.run([".ci/newest-python"], capture_output=True, text=True, **options)


@pytest.mark.parametrize(
    ("program", "body"),
    [
        ("python3.99", '"$TMPDIR/newest"'),
        ("micromamba", 'echo installing; mkdir -p "$5/bin"; cp "$TMPDIR/newest" "$5/bin/python3"'),
        ("uv", 'echo installing; mkdir -p "$6/bin"; cp "$TMPDIR/newest" "$6/bin/python3"'),
    ],
    ids=["path", "micromamba", "uv"],
)
def test_it_fails_if_the_tests_fail_in_a_copy_of_the_working_tree(tmp_path, run_step, program, body):
    write_program(tmp_path / "more" / program, body)
    done = run_step()
    assert (done.returncode, done.stdout.splitlines()[1:]) == (7, ["/newest/python", "changed", "new"]), done.stderr
    assert (tmp_path / "a checkout/new.txt").exists()


def test_the_slow_tests_follow_the_default_tier(tmp_path, run_step):
    write_program(tmp_path / "more/python3.99", '"$TMPDIR/newest"')
    write_program(tmp_path / "a checkout/bin/test", 'echo "arguments: $1"; exit $#')
    done = run_step()
    assert (done.returncode, done.stdout.splitlines()[1:]) == (2, ["arguments: ", "arguments: -m"]), done.stderr


def test_it_says_in_one_line_that_there_is_no_such_python(run_step):
    done = run_step()
    (line,) = (done.stdout + done.stderr).splitlines()
    assert done.returncode == 0 and "skipping Python 3.99" in line
