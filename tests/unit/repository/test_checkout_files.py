"""What people keep in a checkout is not taken for part of the project."""

import shutil
import subprocess

import pytest

from bin.checkout_files import shipped
from tests.prerequisites import missing

PROJECT = ["README.md", "deploy/compose.yaml", "examples/job_queue.py"]
BESIDE = ["NOTES.md", "deploy/auth/admin.key", "mine.py", "shop/app.py", "var/ask.py"]


def create(root, names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def found(root):
    return [path.relative_to(root).as_posix() for path in shipped("**/*", root=root)]


def test_in_a_clone_git_decides(tmp_path):
    if not shutil.which("git"):
        missing("requires git")
    create(tmp_path, [*PROJECT, "examples/deleted.py"])
    for command in (["init"], ["add", "."]):
        # In a hook, git's variables would point to the checkout's own index.
        subprocess.run([shutil.which("git"), *command], cwd=tmp_path, env={}, check=True, capture_output=True)
    (tmp_path / "examples/deleted.py").unlink()
    create(tmp_path, [*BESIDE, "examples/mine.py", "docs/notes.md"])
    assert found(tmp_path) == PROJECT


@pytest.mark.parametrize("broken", [[], [".git/HEAD"]], ids=["archive", "unreadable repository"])
def test_otherwise_the_names_decide(tmp_path, broken):
    create(tmp_path, [*PROJECT, *BESIDE, *broken])
    assert found(tmp_path) == PROJECT
