"""What bin/test --all checks for each release."""

import re
import subprocess
import sys

import pytest

from tests.compatibility.released import CURRENT_CODE, LATEST, RELEASES, WITHOUT_ARCHIVES

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

UNVERSIONED_DATA = {"0.1.0": "test_old_data.py", "0.2.0": "test_old_coordination_data.py"}


@pytest.fixture(scope="module")
def selected():
    options = ["--collect-only", "-q", "-c", "setup.cfg", "-m", "not (long or repetition)"]
    command = [sys.executable, "-m", "pytest", *options, "tests/compatibility"]
    return subprocess.check_output(command, cwd=CURRENT_CODE, text=True)


def test_the_data_of_each_release_is_opened(selected):
    for version in RELEASES.keys() - WITHOUT_ARCHIVES:
        assert re.search(UNVERSIONED_DATA.get(version, rf"test_old_shop_data\.py::.*{version}"), selected), version
    assert f"test_salvage.py::test_a_killed_node_of_a_release[{LATEST}]" in selected
