"""Under systemd, `journalctl -p warning` shows a program's errors and warnings, and nothing else."""

import os
import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

from zraft.local.ports import HOST, PortReservation


@contextmanager
def journal_of(program, *arguments):
    """Start a program with its stderr set up as systemd does it, and yield that stream."""
    journal, stream = socket.socketpair()
    file = os.fstat(stream.fileno())
    environment = {**os.environ, "JOURNAL_STREAM": f"{file.st_dev}:{file.st_ino}"}
    command = [sys.executable, "-m", f"zraft.cli.{program}", *arguments]
    with stream:
        process = subprocess.Popen(command, stderr=stream.fileno(), env=environment)
    with journal, journal.makefile() as lines, process:
        try:
            yield lines
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "arguments", "reason"),
    [("node", ["node.yaml"], "data_dri"), ("etcd", ["--listen", "https://127.0.0.1:1"], "requires --cert-file")],
)
def test_an_error_before_logging_is_configured(tmp_path, monkeypatch, program, arguments, reason):
    (tmp_path / "node.yaml").write_text("node: n1\ndata_dri: data\n")
    monkeypatch.chdir(tmp_path)
    with journal_of(program, *arguments) as journal:
        (line,) = journal
    assert line.startswith(f"<3>zraft-{program}: ") and reason in line


@pytest.mark.thorough
def test_the_gateway_starts_at_info_and_warns_at_warning(tmp_path):
    import trustme  # the default tier imports this file without it

    certificate = tmp_path / "server.pem"
    trustme.CA().issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(certificate)
    certificate.chmod(0o600)
    with closing(PortReservation()) as ports:
        node, port = f"{HOST}:{ports.take()}", ports.take()
        tls = ("--listen", f"https://{HOST}:{port}", "--cert-file", certificate, "--key-file", certificate)
        with journal_of("etcd", "-e", node, *tls) as journal:
            assert journal.readline().startswith("<6>zraft-etcd: listening on")
            with socket.create_connection((HOST, port)) as plain_text:
                plain_text.sendall(b"GET /health HTTP/1.1\r\n\r\n")
                warning = journal.readline()
    assert warning.startswith("<4>") and "refused the client" in warning
