"""Real etcd clients log in with a password, and keep working when the gateways restart."""

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.interop.gateways import Gateways
from tests.pki import Pki
from zraft.auth import directory
from zraft.protocol.kinds import Role
from zraft.testing import Cluster

CLIENTS = Path(__file__).parent / "clients"
PASSWORD = "only for this tést"

needs_etcdctl = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")


@contextmanager
def with_passwords(size: int, *options: str, tls: Sequence[str] = ()) -> Iterator[Gateways]:
    """Gateways whose own credentials are admin, so that a fallback to them would show."""
    with Cluster(size, auth=True) as cluster:
        assert cluster.credentials is not None
        folder = cluster.credentials.parent
        for name, prefix in (("patroni", b"/service/"), ("app", b"app/")):
            directory.add(folder, name, Role.WRITE, prefixes=[prefix])
            directory.set_password(folder, name, PASSWORD)
        cluster.start()
        with Gateways(cluster, cluster.credentials, tls, [f"--credentials-dir={folder}", *options]) as gateways:
            yield gateways


@contextmanager
def running(*command: object, **variables: str) -> Iterator[subprocess.Popen[str]]:
    pipe, words = subprocess.PIPE, list(map(str, command))
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True, bufsize=1, env=os.environ | variables) as process:
        try:
            yield process
        finally:
            process.terminate()


def read_until(process: subprocess.Popen[str], text: str) -> None:
    assert process.stdout is not None
    lines = []
    for line in process.stdout:
        if text in line:
            return
        lines.append(line)
    raise AssertionError(f"exited before it printed {text!r}:\n{''.join(lines)}")


@needs_etcdctl
def test_etcdctl() -> None:
    def etcdctl(user: str, *arguments: str) -> str:
        done = subprocess.run([*command, f"--user={user}", *arguments], capture_output=True, text=True, timeout=60)
        return done.stdout + done.stderr

    with with_passwords(1) as gateways:
        command, app = ["etcdctl", f"--endpoints={gateways.urls[0]}", "--dial-timeout=30s"], f"app:{PASSWORD}"
        assert "user name is empty" in etcdctl("", "get", "app/k")
        assert "authentication failed" in etcdctl("app:wrong", "get", "app/k")
        assert "permission denied" in etcdctl(app, "put", "other/k", "v")
        assert etcdctl(app, "put", "app/k", "before") == "OK\n"
        with running(*command, f"--user={app}", "watch", "--rev=1", "app/k") as watch:
            read_until(watch, "before")
            gateways.restart()
            assert etcdctl(app, "put", "app/k", "after") == "OK\n"
            read_until(watch, "after")


@pytest.mark.long
@pytest.mark.parametrize("package", ["etcd3", "aetcd"])
def test_clients_that_log_in_only_once(python: str, pki: Pki, package: str) -> None:
    tls = [f"--cert-file={pki.certificate}", f"--key-file={pki.key}"] if package == "etcd3" else []
    with with_passwords(1, tls=tls) as gateways:
        port = urlsplit(gateways.urls[0]).port
        with running(python, CLIENTS / "password_client.py", package, port, pki.ca) as client:
            print(f"{PASSWORD}\ncheck", file=client.stdin)
            read_until(client, "ok")
            gateways.restart()
            print("check", file=client.stdin)
            read_until(client, "ok")


@pytest.mark.long
@pytest.mark.usefixtures("postgresql")
def test_patroni_fails_over_with_expiring_tokens(python: str) -> None:
    login = {"PATRONI_ETCD3_USERNAME": "patroni", "PATRONI_ETCD3_PASSWORD": PASSWORD}
    with with_passwords(3, "--auth-token-ttl=10") as gateways:
        endpoints = ",".join(gateways.urls)
        login["PATRONI_ETCD3_HOSTS"] = endpoints.replace("http://", "")  # without it, the other two are ignored
        with running(python, CLIENTS / "patroni_failover.py", endpoints, **login) as check:
            read_until(check, "ok a leader")
            gateways.restart()
            output = check.communicate()[0]
            assert check.returncode == 0, output
