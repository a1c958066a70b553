"""Skips tests whose prerequisites a developer's machine may lack, but that continuous integration must run."""

import os

import pytest


def missing(reason):
    """Skip the current test, or fail it if ZRAFT_REQUIRE_ALL is set, as it is in .ci/run."""
    if os.environ.get("ZRAFT_REQUIRE_ALL"):
        pytest.fail(f"this test {reason}", pytrace=False)
    pytest.skip(reason)
