"""Real etcd clients work with zraft-etcd."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.interop.gateways import Gateways
from tests.pki import Pki
from zraft.local.cluster import eventually
from zraft.recipes import Lock

CLIENTS = Path(__file__).parent / "clients"
GO_PACKAGES = Path("/usr/share/gocode")
"""Where Debian's golang-etcd-server-dev installs its Go packages."""


def run(*command: object) -> None:
    done = subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, done.stdout


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")
def test_etcdctl(gateways: Gateways) -> None:
    run("bash", CLIENTS / "etcdctl.sh", ",".join(gateways.urls))


@pytest.mark.long
@pytest.mark.skipif(
    shutil.which("go") is None or not (GO_PACKAGES / "src/go.etcd.io/etcd").is_dir(), reason="needs Go's client of etcd"
)
def test_a_go_program(gateways: Gateways, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GO111MODULE", "off")
    monkeypatch.setenv("GOPATH", str(GO_PACKAGES))
    run("go", "run", CLIENTS / "goclient.go", ",".join(gateways.urls))


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")
def test_locks_of_etcdctl_and_of_the_recipes_exclude_each_other(gateways: Gateways) -> None:
    lock = ["etcdctl", "--endpoints", gateways.urls[0], "lock", "shared"]
    with gateways.cluster.client() as client, subprocess.Popen([*lock, "sleep", "3"]) as process:
        eventually("etcdctl has the lock", lambda: client.range("shared/"))
        assert not Lock(client, "shared").acquire(timeout=0.5)
        with Lock(client, "shared"):
            assert process.wait(10) == 0
            with pytest.raises(subprocess.TimeoutExpired):
                subprocess.run([*lock, "true"], timeout=1)


@pytest.mark.long
@pytest.mark.parametrize("client", ["etcd3gw_client", "python_etcd3", "tooz_locks"])
def test_python_clients(gateways: Gateways, python: str, client: str) -> None:
    run(python, CLIENTS / f"{client}.py", gateways.urls[0])


@pytest.mark.long
@pytest.mark.usefixtures("postgresql")
@pytest.mark.parametrize("is_all_at_once", [False, True])
def test_patroni_fails_over(gateways: Gateways, python: str, is_all_at_once: bool) -> None:
    """Failover also works if zraft's leader and a gateway are killed together with the PostgreSQL primary."""
    leader = gateways.cluster.leader()
    gateway = gateways.processes[list(gateways.cluster.nodes).index(leader.name)]
    kills = [f"--kill={leader.pid}", f"--kill={gateway.pid}"] if is_all_at_once else []
    run(python, CLIENTS / "patroni_failover.py", ",".join(gateways.urls), *kills)


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")
def test_etcdctl_over_mutual_tls(secured: Gateways, pki: Pki) -> None:
    certificate, key = pki.issue("admin")
    settings = [f"ETCDCTL_CACERT={pki.ca}", f"ETCDCTL_CERT={certificate}", f"ETCDCTL_KEY={key}"]
    run("env", *settings, "bash", CLIENTS / "etcdctl.sh", ",".join(secured.urls))


@pytest.mark.long
@pytest.mark.usefixtures("postgresql")
def test_patroni_over_mutual_tls_within_its_prefix(secured: Gateways, pki: Pki, python: str) -> None:
    certificate, key = pki.issue("patroni")
    options = {"PROTOCOL": "https", "CACERT": pki.ca, "CERT": certificate, "KEY": key}
    settings = [f"PATRONI_ETCD3_{name}={value}" for name, value in options.items()]
    run("env", *settings, python, CLIENTS / "patroni_failover.py", ",".join(secured.urls))
