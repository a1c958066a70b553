"""The manual builds as a site, unless a link is broken."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bin.checkout_files import DIRECTORIES, copy_shipped

ROOT = Path(__file__).resolve().parents[3]

pytestmark = pytest.mark.thorough


def build(source, site):
    options = ["--quiet", "--fail-on-warning", "--conf-dir", source / "docs/site"]
    return subprocess.run([sys.executable, "-m", "sphinx", *options, source, site], capture_output=True, text=True)


@pytest.mark.long
def test_the_site_builds_with_navigation_and_search(tmp_path, tmp_path_factory):
    source = tmp_path_factory.mktemp("source")  # a user's notes in docs/ would be pages that nothing links to
    copy_shipped(source, "*", *(f"{directory}/**/*" for directory in DIRECTORIES))
    done = build(source, tmp_path)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "index.html").is_file()
    assert 'href="../guides/backups.html"' in (tmp_path / "docs/reference/glossary.html").read_text("utf-8")
    assert '"docs/guides/backups"' in (tmp_path / "searchindex.js").read_text("utf-8")


def test_a_missing_page_or_heading_fails_the_build(tmp_path):
    source = tmp_path / "source"
    shutil.copytree(ROOT / "docs/site", source / "docs/site")
    (source / "docs/README.md").write_text("# Contents\n")
    (source / "README.md").write_text("# Home\n\n[a](docs/no-page.md) [b](docs/README.md#no-heading)\n")
    done = build(source, tmp_path / "site")
    assert done.returncode != 0
    assert "no-page" in done.stderr and "no-heading" in done.stderr
