"""The gateway's TLS versions and cipher suites."""

import ssl
from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest
import trustme
from click.testing import CliRunner

from tests.pki import Pki
from zraft.cli.etcd import cli
from zraft.errors import ConfigError
from zraft.etcd import gateway
from zraft.etcd.transport.certificates import Certificates
from zraft.etcd.transport.ciphers import CipherPolicy

TLS_12, TLS_13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path)


def offered(context):
    return [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"]


def negotiate(server_context, version, ciphers="ALL"):
    """Return the cipher of a handshake in memory, or None if it fails."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
    context.set_ciphers(ciphers)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = context.wrap_bio(down, up), server_context.wrap_bio(up, down, server_side=True)
    with suppress(ssl.SSLError):
        for side in (client, server) * 3:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        return server.cipher()[0]
    return None


@pytest.mark.slow
@pytest.mark.parametrize("key_type", trustme.KeyType)
def test_the_default_has_forward_secrecy(tmp_path, key_type):
    trustme.CA().issue_cert("a", key_type=key_type).private_key_and_cert_chain_pem.write_to_path(tmp_path / "pem")
    context = Certificates(tmp_path / "pem", tmp_path / "pem").context
    assert {(each["kea"], each["aead"]) for each in context.get_ciphers()} == {("kx-any", True), ("kx-ecdhe", True)}
    assert negotiate(context, TLS_12).startswith("ECDHE") and negotiate(context, TLS_13)
    assert negotiate(context, TLS_12, "kRSA:SHA1:SHA256:SHA384") is None


def test_a_list_from_a_hardening_guide_is_accepted_with_warnings(pki, caplog):
    suites = (
        "TLS_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,"
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA,"
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,TLS_RSA_WITH_AES_128_GCM_SHA256,"
    )
    context = Certificates(pki.certificate, pki.key, ciphers=CipherPolicy(suites)).context
    expected = "ECDHE-ECDSA-CHACHA20-POLY1305 ECDHE-RSA-AES256-GCM-SHA384 ECDHE-ECDSA-AES128-SHA AES128-GCM-SHA256"
    assert offered(context) == expected.split()
    ignored, static = caplog.messages
    assert ignored.endswith("insecure TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA")
    assert "no forward secrecy with TLS_RSA_WITH_AES_128_GCM_SHA256;" in static


def test_the_strongest_listed_suites_are_preferred_in_any_order(pki):
    suites = (
        "TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"
    )
    context = Certificates(pki.certificate, pki.key, ciphers=CipherPolicy(suites)).context
    assert offered(context) == ["ECDHE-ECDSA-CHACHA20-POLY1305", "ECDHE-ECDSA-AES128-SHA", "AES128-GCM-SHA256"]
    assert negotiate(context, TLS_12) == "ECDHE-ECDSA-CHACHA20-POLY1305"


@pytest.mark.parametrize(
    ("options", "tls_12_cipher"),
    [
        (["--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"], "ECDHE-ECDSA-AES128-GCM-SHA256"),
        (["--cipher-suites=", "--tls-min-version="], "ECDHE-ECDSA-AES256-GCM-SHA384"),
        (["--cipher-suites=TLS_AES_256_GCM_SHA384"], None),
        (["--tls-min-version=TLS1.3"], None),
        (["--tls-min-version=TLS1.3", "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"], None),
    ],
)
def test_the_options_apply_also_after_a_reload(pki, monkeypatch, options, tls_12_cipher):
    monkeypatch.setattr(gateway, "Gateway", made := Mock())
    monkeypatch.setattr(gateway, "run", AsyncMock())
    tls = ["--listen=https://127.0.0.1:1", f"--cert-file={pki.certificate}", f"--key-file={pki.key}"]
    assert CliRunner().invoke(cli, tls + options).exit_code == 0
    certificates = made.call_args.kwargs["certificates"]
    first = certificates.context
    for renewed, path in zip(pki.issue("gateway"), (pki.certificate, pki.key), strict=True):
        renewed.replace(path)
    assert certificates.reload() == [] and certificates.context is not first
    for context in (first, certificates.context):
        assert negotiate(context, TLS_12) == tls_12_cipher and negotiate(context, TLS_13)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("AES128-SHA",), "'AES128-SHA' is not a supported cipher suite"),
        (("TLS_RSA_WITH_RC4_128_SHA",), "3DES and RC4 are not supported"),
        (("", "TLS1.1"), "expected TLS1.2 or TLS1.3"),
    ],
)
def test_bad_values_are_refused(arguments, error):
    with pytest.raises(ConfigError, match=error):
        CipherPolicy(*arguments)


def test_suites_that_openssl_lacks_are_refused():
    with pytest.raises(ConfigError, match="has none of these"):
        CipherPolicy().apply(Mock(set_ciphers=Mock(side_effect=ssl.SSLError)))


@pytest.mark.parametrize("option", ["--cipher-suites=TLS_AES_256_GCM_SHA384", "--tls-min-version=TLS1.3"])
def test_the_options_require_https(option):
    result = CliRunner().invoke(cli, [option])
    assert result.exit_code == 2 and "require --listen https://" in result.output
