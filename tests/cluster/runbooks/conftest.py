"""Each runbook runs twice: with every step repeated, and with every step interrupted."""

import shutil
import sys
from contextlib import ExitStack

import pytest

from tests.cluster.runbooks.manual import ROOT
from tests.cluster.runbooks.terminal import Operator
from tests.cluster.runbooks.three_machines import Site
from tests.compatibility.released import PREVIOUS, unpack_released_code


@pytest.fixture(params=["once", *(pytest.param(habit, marks=pytest.mark.long) for habit in ("repeats", "interrupts"))])
def operator(request):
    if sys.platform != "linux":
        pytest.skip("requires Linux")
    failures = request.session.testsfailed
    operator = Operator(request.param)
    yield operator
    assert operator.failed_repetitions == []
    assert not operator.pending or request.session.testsfailed > failures, "these blocks were not run"


@pytest.fixture
def cleanup(tmp_path):
    with ExitStack() as stack:
        yield stack
    for journal in sorted(tmp_path.glob("*/journal")):
        print(f"--- {journal}", *journal.read_text().splitlines()[-15:], sep="\n")


@pytest.fixture
def site(tmp_path, operator, cleanup):
    return Site(tmp_path, operator, cleanup)


@pytest.fixture(scope="session")
def previous_release(tmp_path_factory):
    """A checkout of the release that rolling upgrades start from."""
    return unpack_released_code(PREVIOUS, tmp_path_factory.mktemp("released"))


@pytest.fixture(scope="session")
def next_release(tmp_path_factory):
    """A checkout of the current code, and a version of its own. Just after a release, it would report that one's."""
    folder, version = tmp_path_factory.mktemp("next"), "99.0.0"
    shutil.copytree(ROOT / "zraft", folder / "zraft")
    (folder / "zraft/version.py").write_text(f"__version__ = {version!r}\n")
    return folder, version
