"""Fixtures for the tests of zraft-etcd."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.gateways import Gateways
from tests.pki import Pki
from zraft.auth import directory
from zraft.protocol.kinds import Role
from zraft.testing import Cluster

REQUIREMENTS = Path(__file__).parent / "clients" / "requirements.txt"


def pytest_itemcollected(item: pytest.Function) -> None:
    if "python" in item.fixturenames:
        item.add_marker("installs")


@pytest.fixture
def gateways() -> Iterator[Gateways]:
    """Three nodes with a leader, and three gateways."""
    with Cluster() as cluster:
        cluster.start()
        with Gateways(cluster) as gateways:
            yield gateways


@pytest.fixture(scope="session")
def python() -> Iterator[str]:
    """An interpreter with the client packages. It is world-readable, because PostgreSQL cannot run as root."""
    folder = Path(tempfile.mkdtemp(prefix="etcd-clients-"))
    folder.chmod(0o755)
    subprocess.run([shutil.which("python3", path="/usr/bin") or sys.executable, "-m", "venv", folder], check=True)
    python = str(folder / "bin" / "python")
    subprocess.run([python, "-m", "pip", "install", "-q", "-r", REQUIREMENTS], check=True)
    yield python
    shutil.rmtree(folder)


@pytest.fixture(scope="module")
def pki() -> Iterator[Pki]:
    """Certificates that are world-readable, because Patroni does not run as root."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        yield Pki(Path(folder))


@pytest.fixture(scope="module")
def secured(pki: Pki) -> Iterator[Gateways]:
    """Gateways with mutual TLS and an identity for each client. A fallback to their own credentials would be admin."""
    with Cluster(auth=True) as cluster:
        assert cluster.credentials is not None
        folder = cluster.credentials.parent
        directory.add(folder, "kubernetes", Role.WRITE)
        for name, prefix in (("patroni", b"/service/"), ("app", b"app/"), ("moving", b"before/")):
            directory.add(folder, name, Role.WRITE, prefixes=[prefix], read_prefixes=[b"shared/"])
        cluster.start()
        with Gateways(cluster, cluster.credentials, [*pki.options, f"--credentials-dir={folder}"]) as gateways:
            yield gateways


@pytest.fixture(scope="session")
def postgresql() -> None:
    """Skip the test unless PostgreSQL can run. It refuses root, which cannot switch users under `.ci/run`."""
    if not list(Path("/usr/lib/postgresql").glob("*/bin")):
        pytest.skip("needs PostgreSQL")
    if os.geteuid() == 0:
        try:
            subprocess.run(["true"], user="postgres", group="postgres", extra_groups=[], check=True)
        except PermissionError:
            pytest.skip("PostgreSQL needs an ordinary user, or the capability to switch users; run bin/test directly")
