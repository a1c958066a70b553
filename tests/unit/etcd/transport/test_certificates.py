"""What an operator learns about bundles of CAs, unusual names and refused clients."""

import ssl
from datetime import datetime
from unittest.mock import Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tests.pki import EXPIRED, Pki
from tests.unit.etcd.conftest import serving
from tests.unit.etcd.http_client import accepts
from zraft.errors import ConfigError
from zraft.etcd.auth.identities import Identities
from zraft.etcd.errors import EtcdError
from zraft.etcd.probes import Probes
from zraft.etcd.transport.certificates import Certificates, _check_server_chain

KEY, OTHER_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
UTF8, PRINTABLE, LATIN_1, AMPERSAND = b"\x0c\x04Koln", b"\x13\x04Koln", b"\x14\x04K\xf6ln", b"\x13\x04AT&T"


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path)


def name(text):
    return x509.Name.from_rfc4514_string(f"CN={text},L=Koln")


def pem(subject, until=2100, since=2000, *, issuer="root", key=KEY, place=UTF8, is_v1=False):
    """cryptography cannot write the other encodings, so this edits the DER. Loading does not verify signatures."""
    dates = datetime(since, 1, 1), datetime(until, 1, 1)
    builder = x509.CertificateBuilder(name(issuer), name(subject), key.public_key(), 1, *dates)
    der = builder.sign(key, SHA256()).public_bytes(Encoding.DER).replace(UTF8, place)
    if is_v1:  # a longer serial number takes the place of the version
        der = der.replace(bytes.fromhex("a003020102 020101"), b"\x02\x06serial")
    return ssl.DER_cert_to_PEM_cert(der)


def trusting(pki, *entries):
    pki.ca.write_text("".join(entries))
    return Certificates(pki.certificate, pki.key, pki.ca)


@pytest.mark.parametrize("encoding", [{}, {"place": LATIN_1}, {"is_v1": True}], ids=["utf-8", "latin-1", "v1"])
def test_client_ca_is_the_earlier_of_the_last_root_and_the_last_issuing_ca(pki, encoding):
    for bundle, year in (
        ([("root", 2200), ("issuing", 2100)], 2100),
        ([("root", 2100), ("issuing", 2200)], 2100),
        ([("root", 2010), ("former", 2010), ("issuing", 2100), ("root", 2200)], 2100),
        ([("root", 2200), ("issuing", 2010)], 2010),  # the alert must not end when the lockout starts
        ([("issuing", 2100), ("future", 2200, 2150)], 2100),
    ):
        assert trusting(pki, *(pem(*each, **encoding) for each in bundle)).validity["client_ca"].end.year == year


def test_an_expired_ca_on_which_no_client_depends_does_not_count(pki):
    cross_signature = [pem("root", 2010, issuer="former")]
    retired_chain = [pem(subject, 2010, issuer="former") for subject in ("former", "issuing")]
    deeper_chain = [pem("team", 2010, issuer="site"), pem("site", 2010, issuer="issuing"), *retired_chain]
    for expired in (cross_signature, retired_chain, deeper_chain):
        assert trusting(pki, pem("root"), *expired).validity["client_ca"].end.year == 2100


def test_cas_that_have_signed_each_other_need_no_root(pki):
    bundle = pem("a", 2100, issuer="b"), pem("b", 2200, issuer="a")
    assert trusting(pki, *bundle).validity["client_ca"].end.year == 2200


@pytest.mark.parametrize("issuer", ["root", "another"])
def test_an_expired_root_does_not_count_beside_a_ca_that_is_trusted_alone(pki, issuer):
    assert trusting(pki, pem("root", 2010), pem("issuing", issuer=issuer)).validity["client_ca"].end.year == 2100


def test_a_policy_ca_does_not_hide_the_expiry_of_its_issuing_ca(pki):
    chain = [pem("root", 2200), pem("policy", 2150), pem("issuing", 2100, issuer="policy")]
    former_parent = [pem(subject, 2010, issuer="former") for subject in ("former", "policy")]
    for bundle in (chain, former_parent + chain):
        assert trusting(pki, *bundle).validity["client_ca"].end.year == 2100


def test_the_trusted_format_of_openssl_is_not_reported_as_an_invalid_encoding(pki):
    with pytest.raises(ConfigError, match="expected PEM"):
        trusting(pki, pem("root").replace("CERTIFICATE", "TRUSTED CERTIFICATE"))


def test_a_server_chain_may_have_names_in_latin_1():
    text = pem("gateway", issuer="issuing", place=LATIN_1) + pem("issuing", 2090, place=LATIN_1)
    assert _check_server_chain(None, x509.load_pem_x509_certificates(text.encode()))["intermediate"].end.year == 2090


def test_an_invalid_name_is_not_reported_as_invalid_pem(pki):
    with pytest.raises(ConfigError, match="PrintableString"):
        trusting(pki, pem("root", place=AMPERSAND))


def test_cas_with_one_name_are_reported_once_if_their_keys_differ(pki, caplog):
    trusting(pki, pem("root"), pem("root", 2200), pem("other", key=OTHER_KEY))
    assert not caplog.text
    assert trusting(pki, pem("root"), pem("root", key=OTHER_KEY, place=PRINTABLE)).reload() == []
    assert caplog.text.count("same name") == 1


def test_a_revocation_list_is_refused(pki):
    crl = x509.CertificateRevocationListBuilder(name("root"), datetime(2000, 1, 1), datetime(2100, 1, 1))
    listed = crl.sign(KEY, SHA256()).public_bytes(Encoding.PEM).decode()
    certificates = trusting(pki, pem("root"))
    with pytest.raises(ConfigError, match="revocation lists are not supported"):
        trusting(pki, pem("root"), listed)
    [problem] = certificates.reload()
    assert "revocation lists are not supported" in problem


def test_a_certificate_without_a_single_common_name_is_explained(caplog):
    with pytest.raises(EtcdError):
        Identities(Mock(clients={}), Mock(), Mock()).api_of("", Mock())
    assert "common name" in caplog.text


@pytest.mark.slow
def test_every_refused_handshake_is_counted(pki):
    with serving(certificates=Certificates(pki.certificate, pki.key, pki.ca)) as gateway:
        for dates in (EXPIRED, EXPIRED, {}):
            accepts(gateway, pki.context(pki.issue("app", **dates)))
    samples = {each.name: each.value for family in Probes(gateway.load).collect() for each in family.samples}
    assert samples["zraft_etcd_refused_handshakes_total"] == 2
