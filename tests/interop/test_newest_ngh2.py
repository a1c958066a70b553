"""Only the newest ngh2 gets security fixes, so a release must know whether its pin can move there.

`bin/test --long` runs the gateway's HTTP/2 tests with it. If they pass, move its pin in `setup.cfg`.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
HTTP2_TESTS = [f"tests/unit/etcd/transport/test_{name}.py" for name in ("authority", "rpc", "transport")]


@pytest.mark.long
@pytest.mark.installs
@pytest.mark.timeout(900)
def test_the_gateway_works_with_the_newest_ngh2(tmp_path: Path) -> None:
    def python(*arguments: str) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
        return subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True)

    # A directory of its own leaves the pinned version in place for the other tests.
    installed = python("-m", "pip", "install", "--retries=2", "--only-binary=:all:", f"--target={tmp_path}", "ngh2")
    if installed.returncode:
        pytest.skip(f"needs the newest ngh2, which pip could not install: {installed.stderr.strip().splitlines()[-1]}")
    [release] = tmp_path.glob("ngh2-*.dist-info")
    # The tests of the gateway would be skipped if the import failed.
    imported = python("-c", "import ngh2; print(ngh2.__file__)")
    assert imported.stdout.startswith(str(tmp_path)), imported.stderr
    tested = python("-m", "pytest", "-q", "-m", "not long", *HTTP2_TESTS)
    assert tested.returncode == 0, f"{release.stem}:\n{tested.stdout}{tested.stderr}"
