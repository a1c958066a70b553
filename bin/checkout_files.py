"""Tells the project's files from those that people keep in a checkout, which the linters and tests must ignore.

In a clone, git knows which is which. In an archive, only the names at the top level and those of key directories tell.
"""

import shutil
import subprocess
from functools import lru_cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DIRECTORIES = ("benchmarks", "bin", "configs", "deploy", "docs", "examples", "tests", "zraft")
PAGES = ("CHANGELOG.md", "README.md", "SECURITY.md")
KEY_DIRECTORIES = ("deploy/auth/", "deploy/keys/", "deploy/node-keys/")
"""The deployment guide creates these."""


@lru_cache(maxsize=None)  # noqa: UP033 (bin/test also runs on an old system Python)
def _tracked(root):
    """Return the names of the files in git's index, or nothing if git cannot tell."""
    if not (root / ".git").exists() or not shutil.which("git"):
        return frozenset()
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=root, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    return frozenset(filter(None, listed.stdout.decode(errors="surrogateescape").split("\0")))


def _is_shipped(name, root):
    if _tracked(root):
        return name in _tracked(root)
    return name in PAGES or (name.partition("/")[0] in DIRECTORIES and not name.startswith(KEY_DIRECTORIES))


def shipped(*patterns, root=ROOT):
    """Return the paths of the project's files that match these glob patterns, in order."""
    paths = {path for pattern in patterns for path in root.glob(pattern)}
    return sorted(path for path in paths if _is_shipped(path.relative_to(root).as_posix(), root) and path.is_file())


def copy_shipped(target, *patterns):
    """Copy those files to the same places below `target`."""
    for path in shipped(*patterns):
        copy = target / path.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
