"""What bin/test --all checks for each release."""

import re
import subprocess
import sys

import pytest

from tests.compatibility.released import CURRENT_CODE, NUMBERED, RELEASES, WITHOUT_ARCHIVES, releases_since

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

UNVERSIONED_DATA = {"0.1.0": "test_old_data.py", "0.2.0": "test_old_coordination_data.py"}


@pytest.fixture(scope="module")
def selected():
    options = ["--collect-only", "-q", "-c", "setup.cfg", "-m", "not (long or repetition)"]
    command = [sys.executable, "-m", "pytest", *options, "tests/compatibility"]
    return subprocess.check_output(command, cwd=CURRENT_CODE, text=True)


def test_each_release_keeps_its_interface_its_data_and_one_rolling_upgrade(selected):
    assert "test_interface.py::test_names_in_python\n" in selected  # each of these covers all releases
    assert "test_interface.py::test_commands\n" in selected
    for version in RELEASES:
        assert f"test_upgrade_with_the_leader_first[{version}]" in selected
    for version in RELEASES.keys() - WITHOUT_ARCHIVES:
        assert re.search(UNVERSIONED_DATA.get(version, rf"test_old_shop_data\.py::.*{version}"), selected), version
    rolled_back = re.findall(r"test_upgrade_with_the_leader_last_and_roll_back\[(.*)\]", selected)
    assert sorted(rolled_back) == sorted(releases_since(list(NUMBERED)[-2]))
