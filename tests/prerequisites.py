"""Skips tests whose prerequisites a developer's machine may lack, but that continuous integration must run."""

import os
import shutil
import subprocess

import pytest


def missing(reason):
    """Skip the current test, or fail it if ZRAFT_REQUIRE_ALL is set, as it is in .ci/run."""
    if os.environ.get("ZRAFT_REQUIRE_ALL"):
        pytest.fail(f"this test {reason}", pytrace=False)
    pytest.skip(reason)


@pytest.fixture
def unprivileged(tmp_path):
    """The prefix for a command that file modes must apply to, even if the tests run as root."""
    (probe := tmp_path / "probe").touch(mode=0)
    prefix = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.access(probe, os.R_OK) else []
    if prefix and (not shutil.which("setpriv") or subprocess.run([*prefix, "test", "!", "-r", probe]).returncode):
        missing("requires an ordinary user, or setpriv")
    return prefix
