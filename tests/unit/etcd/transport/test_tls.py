"""TLS on the gateway: refusals, limits, invalid files and renewal."""

import base64
import os
import socket
import ssl
from contextlib import ExitStack, closing, nullcontext
from datetime import datetime
from textwrap import indent
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.pki import EXPIRED, Pki
from tests.unit.etcd.conftest import serving
from tests.unit.etcd.http_client import accepts, connect, http_request, post
from zraft.cli.etcd import cli
from zraft.errors import ConfigError
from zraft.etcd.gateway import Gateway
from zraft.etcd.transport.certificates import Certificates
from zraft.etcd.transport.tls import RejectionLog
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation

pytestmark = pytest.mark.slow


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path / "ours")


@pytest.fixture
def other(tmp_path):
    return Pki(tmp_path / "other")


@pytest.fixture
def secured(pki, tmp_path, monkeypatch):
    """A gateway that reaches its files through a symlink, as in a Kubernetes volume."""
    monkeypatch.setattr("zraft.etcd.gateway.RELOAD_SECONDS", 0.02)
    (tmp_path / "..data").symlink_to(pki.folder)
    files = [tmp_path / "..data" / path.name for path in (pki.certificate, pki.key, pki.ca)]
    with serving(certificates=Certificates(*files)) as gateway:
        yield gateway


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_json_for_a_client_that_prefers_http2(secured, pki, version):
    context, value = pki.context(pki.issue("app")), base64.b64encode(os.urandom(900_000)).decode()
    context.maximum_version = version
    with connect(secured, context) as connection:
        post(connection, "kv/put", key="aw==", value=value)
        assert post(connection, "kv/range", key="aw==")["kvs"][0]["value"] == value
        assert post(connection)["members"][0]["clientURLs"][0].startswith("https://")
        assert connection.sock.selected_alpn_protocol() == "http/1.1"
        assert connection.sock.unwrap().recv(1) == b""


@pytest.mark.parametrize("alert", ["certificate required", "certificate expired", "unknown ca"])
def test_a_refused_client_learns_why(secured, pki, other, alert, caplog, monkeypatch):
    monkeypatch.setattr("zraft.etcd.transport.tls.LOG_INTERVAL_SECONDS", 3600)  # or a slow run would log it again
    pair = {"certificate expired": pki.issue("app", **EXPIRED), "unknown ca": other.issue("app")}.get(alert)
    for _ in range(3):
        with connect(secured, pki.context(pair)) as connection, pytest.raises(ssl.SSLError, match=alert):
            post(connection)
    assert caplog.text.count("TLS handshake failed") == 1


@pytest.mark.parametrize("sent", [b"GET /version HTTP/1.0\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"])
def test_plain_text_is_refused(secured, sent):
    with socket.create_connection(("127.0.0.1", secured.port), 30) as connection:
        connection.sendall(sent)
        assert connection.recv(1) in (b"", b"\x15"), "at most a TLS alert"


def test_handshakes_count_as_connections_and_time_out(secured, pki, monkeypatch):
    monkeypatch.setattr("zraft.etcd.transport.tls.HANDSHAKE_TIMEOUT_SECONDS", 60)
    secured.load.connections.limit = 1
    with socket.create_connection(("127.0.0.1", secured.port), 30) as evicted:
        assert accepts(secured, pki.context(pki.issue("app")))
        assert evicted.recv(1) == b""
    monkeypatch.setattr("zraft.etcd.transport.tls.HANDSHAKE_TIMEOUT_SECONDS", 0.01)
    with socket.create_connection(("127.0.0.1", secured.port), 30) as silent:
        assert silent.recv(1) == b""
    eventually("all connections are released", lambda: not secured.load.connections.open)


def test_a_symlink_swap_replaces_certificate_and_ca(secured, pki, other, tmp_path):
    with connect(secured, pki.context(pki.issue("app"))) as established:
        before = post(established)
        (tmp_path / "next").symlink_to(other.folder)
        (tmp_path / "next").replace(tmp_path / "..data")
        eventually("the new files are in use", lambda: accepts(secured, other.context(other.issue("app"))))
        assert not accepts(secured, other.context(pki.issue("app")))
        assert post(established) == before


def test_a_half_written_pair_is_not_used(secured, pki, other, caplog):
    client, renewed = pki.issue("app"), other.certificate.read_bytes()
    for content, problem in ((renewed[:200], "expected PEM certificates"), (renewed, "key values mismatch")):
        pki.certificate.write_bytes(content)
        eventually("the problem is logged", lambda problem=problem: problem in caplog.text)
        assert accepts(secured, pki.context(client))
    pki.key.write_bytes(other.key.read_bytes())
    eventually("the new pair is in use", lambda: accepts(secured, other.context(client)))


def test_invalid_files_give_one_line_errors(pki, other, tmp_path):
    key, encryption = (
        serialization.load_pem_private_key(pki.key.read_bytes(), None),
        serialization.BestAvailableEncryption(b"secret"),
    )
    encrypted = tmp_path / "encrypted.pem"
    encrypted.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))
    for option, value, text in (
        ("cert-file", tmp_path / "absent", "No such file"),
        ("cert-file", pki.key, "expected PEM certificates"),
        ("cert-file", pki.issue("a", **EXPIRED)[0], "expired on 2020-01-01"),
        ("cert-file", pki.issue("a", not_before=datetime(2999, 1, 1))[0], "not valid before 2999"),
        ("key-file", other.key, "key values mismatch"),
        ("key-file", pki.ca, "expected the PEM private key"),
        ("key-file", encrypted, "is encrypted"),
        ("key-file", pki.key.read_text(), "not its content"),
        ("trusted-ca-file", pki.key, "expected PEM certificates"),
        ("trusted-ca-file", pki.issue("a", **EXPIRED)[0], "expired"),
        ("credentials-dir", tmp_path / "absent", "No such file"),
    ):
        result = CliRunner().invoke(cli, ["--listen=https://127.0.0.1:2379", *pki.options, f"--{option}={value}"])
        assert text in result.output
        assert (result.exit_code, result.output.count("\n")) == (2, 1)


def test_the_metrics_port_serves_probes_but_no_data(pki):
    with closing(PortReservation()) as ports:
        plain = SimpleNamespace(port=ports.take())
    expected = {"/livez": 200, "/readyz": 200, "/metrics": 200, "/v3/kv/range": 404}
    with serving(certificates=Certificates(pki.certificate, pki.key, pki.ca), metrics=("127.0.0.1", plain.port)):
        found = {path: http_request(plain, path)[0].status for path in expected}
    assert found == expected


@pytest.mark.parametrize(
    ("tls", "has_identities", "refusal"),
    [
        (None, False, "anyone"),
        ("server", False, "anyone"),
        (None, True, "unencrypted"),
        ("server", True, ""),
        ("mutual", False, ""),
    ],
)
def test_an_address_beyond_loopback_requires_tls_and_authentication(pki, tls, has_identities, refusal):
    certificates = tls and Certificates(pki.certificate, pki.key, pki.ca if tls == "mutual" else None)
    options = {"certificates": certificates, "credentials": Mock() if has_identities else None}
    Gateway(None, "", 0, **options)._require_protection(["127.0.0.1", "::1"])
    Gateway(None, "", 0, **options, insecure=True)._require_protection(["0.0.0.0"])
    expected = pytest.raises(ConfigError, match=f"0.0.0.0 .*{refusal}.*--insecure") if refusal else nullcontext()
    with expected:
        Gateway(None, "", 0, **options)._require_protection(["127.0.0.1", "0.0.0.0"])


def test_an_open_gateway_exits_before_it_serves():
    with closing(PortReservation()) as ports:
        port = ports.take()
    result = CliRunner().invoke(cli, ["-e", "tcp://127.0.0.1:1", "--listen", f"http://0.0.0.0:{port}"])
    assert result.exit_code == 2 and "--insecure" in result.output and "listening" not in result.output


@pytest.mark.parametrize("to_metrics", [False, True])
def test_unauthenticated_connections_do_not_displace_a_client(pki, to_metrics):
    with closing(PortReservation()) as ports:
        metrics = ("127.0.0.1", ports.take())
    context = pki.context(pki.issue("app"))
    with ExitStack() as stack:
        gateway = stack.enter_context(
            serving(certificates=Certificates(pki.certificate, pki.key, pki.ca), metrics=metrics)
        )
        gateway.load.connections.limit = 3
        established = stack.enter_context(connect(gateway, context))
        before = post(established)
        for _ in range(5):
            plain = stack.enter_context(
                socket.create_connection(metrics if to_metrics else ("127.0.0.1", gateway.port), 30)
            )
            plain.sendall(b"GET /livez HTTP/1.1\r\nHost: gateway\r\n\r\n")
            plain.recv(1)
        assert accepts(gateway, context)
        assert post(established) == before


def test_a_new_connection_to_a_full_metrics_port_replaces_the_oldest(monkeypatch):
    monkeypatch.setattr("zraft.etcd.gateway.MAX_PROBE_CONNECTIONS", 2)
    with closing(PortReservation()) as ports:
        metrics = ("127.0.0.1", ports.take())
    with serving(metrics=metrics), ExitStack() as stack:
        responses = []
        for _ in range(3):
            connection = stack.enter_context(socket.create_connection(metrics, 30))
            connection.sendall(b"GET /livez HTTP/1.1\r\nHost: gateway\r\n\r\n")
            responses.append(stack.enter_context(connection.makefile("rb")))
            assert b" 200 " in responses[-1].readline()
        assert responses[0].read().endswith(b"ok\n")


def livez(gateway, context, session=None):
    """Return whether the gateway responded, and the TLS session."""
    plain = socket.create_connection(("127.0.0.1", gateway.port), 30)
    with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as connection:
        connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
        return b"200 OK" in connection.recv(100), connection.session


@pytest.mark.parametrize(("version", "is_served"), [(ssl.TLSVersion.TLSv1_2, False), (ssl.TLSVersion.TLSv1_3, True)])
def test_resumption_after_the_client_certificate_expired(secured, pki, monkeypatch, version, is_served):
    """In TLS 1.2 the old session is refused. In TLS 1.3 there is none, so the client sends its renewed certificate."""
    context = pki.context(pki.issue("app", not_after=datetime(2100, 1, 1)))
    context.maximum_version = version
    was_served, session = livez(secured, context)
    context.load_cert_chain(*pki.issue("app", not_after=datetime(2200, 1, 1)))
    monkeypatch.setattr(
        "zraft.etcd.transport.tls.time", SimpleNamespace(time=datetime(2150, 1, 1).timestamp, monotonic=lambda: 0)
    )
    assert (was_served, livez(secured, context, session)[0]) == (True, is_served)


def test_one_refused_client_does_not_hide_another(secured, pki, caplog):
    assert not accepts(secured, pki.context(None))
    with socket.create_connection(("127.0.0.1", secured.port), 30) as plain:
        plain.sendall(b"PRI * HTTP/2.0\r\n\r\n")
        eventually("the second reason is logged", lambda: "must use https" in caplog.text)


def test_a_reason_for_refusals_is_logged_once_in_ten_seconds(caplog, monkeypatch):
    clock = Mock()
    monkeypatch.setattr("zraft.etcd.transport.tls.time", clock)
    rejections, counts = RejectionLog(), []
    for now in (100, 109.9, 110, 119.9):
        clock.monotonic.return_value = now
        rejections.add(Mock(), "unknown ca")
        counts.append(caplog.text.count("unknown ca"))
    assert counts == [1, 1, 2, 2]


def test_each_renewal_is_logged_once(pki, caplog):
    caplog.set_level("INFO")
    certificates = Certificates(pki.certificate, pki.key)
    for year in (2101, 2102):
        certificate, key = pki.issue("gateway", not_after=datetime(year, 1, 1))
        certificate.replace(pki.certificate)
        key.replace(pki.key)
        assert certificates.reload() == certificates.reload() == []
        assert caplog.text.count(f"expires on {year}-01-01") == 1


def pem(subject, issuer, until=2100, usage=x509.ExtendedKeyUsageOID.SERVER_AUTH):
    key = ec.generate_private_key(ec.SECP256R1())
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in (issuer, subject)]
    builder = x509.CertificateBuilder(*names, key.public_key(), 1, datetime(2000, 1, 1), datetime(until, 1, 1))
    builder = builder.add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def test_certificates_that_clients_would_reject(pki):
    for content, problem in (
        (pem("app", "ca", usage=x509.ExtendedKeyUsageOID.CLIENT_AUTH), "not a server certificate"),
        (pem("gateway", "issuer") + pem("issuer", "ca", until=2020), "intermediate certificate expired on 2020"),
    ):
        pki.certificate.write_bytes(content)
        with pytest.raises(ConfigError, match=problem):
            Certificates(pki.certificate, pki.key)


@pytest.mark.parametrize(
    ("value", "missing"), [("", "--trusted-ca-file"), ("=true", "--trusted-ca-file"), ("=false", "--client-cert-auth")]
)
def test_client_cert_auth_takes_a_value_as_in_etcd(value, missing):
    assert (
        f"requires {missing}" in CliRunner().invoke(cli, [f"--client-cert-auth{value}", "--credentials-dir=x"]).output
    )


@pytest.mark.parametrize("file", ["certificate", "ca"])
def test_no_certificate_of_a_bundle_is_skipped(pki, other, file):
    path = getattr(pki, file)
    first, second = path.read_text(), other.ca.read_text()
    path.write_text(f"{first}# twice\n{second}{second}", encoding="utf-8-sig", newline="\r\n")
    certificates = Certificates(pki.certificate, pki.key, pki.ca)
    for content in (first + indent(second, "  "), first.strip() + second, first + second[:200]):
        path.write_text(content)
        assert certificates.reload()[0].startswith(f"{path}: malformed PEM")
