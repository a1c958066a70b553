"""Health checks and metrics."""

import re
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.pki import EXPIRED, Pki
from tests.unit.etcd.conftest import serving
from tests.unit.etcd.http_client import http_request
from zraft.etcd.api import Api
from zraft.etcd.transport.certificates import Certificates
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation

RULES = Path(__file__).resolve().parents[3] / "deploy" / "prometheus" / "rules.yml"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        ("/livez", 200, "ok"),
        ("/readyz", 503, "[-]linearizable_read failed: no quorum"),
        ("/readyz?exclude=linearizable_read&verbose", 200, "[+]serializable_read ok"),
        ("/readyz?exclude=serializable_read&exclude=linearizable_read&verbose", 200, "[+]data_corruption ok\nok\n"),
        ("/readyz/linearizable_read?exclude=linearizable_read", 503, "[-]linearizable_read failed: no quorum"),
        ("/readyz/serializable_read?verbose", 200, "[+]serializable_read ok\nok\n"),
        ("/readyz/data_corruption", 200, "ok"),
        ("/livez/serializable_read", 200, "ok"),
        ("/livez?verbose", 200, "[+]serializable_read ok\nok\n"),
        ("/health", 503, '"health":"false"'),
        ("/health?serializable=true", 200, '"health":"true"'),
        ("/metrics", 200, "etcd_server_has_leader 0"),
    ],
)
def test_only_readiness_needs_a_quorum(gateway, monkeypatch, path, status, text):
    async def health_error(self, serializable=False):
        return "" if serializable else "no quorum"

    assert http_request(gateway, path)[0].status == 200
    monkeypatch.setattr(Api, "health_error", health_error)
    response, body = http_request(gateway, path)
    assert response.status == status
    assert text in body


def test_metrics_count_calls_by_status(gateway):
    for body in (b'{"key":"YQ=="}', b"{}", b"{}"):
        http_request(gateway, "/v3/kv/put", body)
    _, text = http_request(gateway, "/metrics")
    assert "etcd_server_has_leader 1" in text
    for code, count in (("OK", 1), ("InvalidArgument", 2)):
        assert f'_total{{grpc_code="{code}",grpc_method="Put",grpc_service="etcdserverpb.KV"}} {count}' in text


def test_liveness_fails_without_nodes_only_for_the_named_check(gateway, monkeypatch):
    async def health_error(self, serializable=False):
        return "down"

    monkeypatch.setattr(Api, "health_error", health_error)
    failed = "[-]serializable_read failed: down\n"
    for path, expected in {
        "/livez": (200, "ok\n"),
        "/livez?verbose": (200, failed + "ok\n"),
        "/livez?verbose&exclude=serializable_read": (200, "ok\n"),
        "/livez/serializable_read": (503, failed),
        "/readyz": (503, f"[+]data_corruption ok\n{failed}[-]linearizable_read failed: down\n"),
    }.items():
        response, body = http_request(gateway, path)
        assert (response.status, body) == expected, path


def test_the_cluster_version_has_no_patch_level(gateway):
    assert http_request(gateway, "/version")[1] == {"etcdserver": "3.6.18", "etcdcluster": "3.6.0", "storage": "3.6.0"}


@pytest.mark.slow
def test_metrics_show_the_certificate_in_use_and_failed_reloads(tmp_path, monkeypatch):
    def metrics():
        families = text_string_to_metric_families(http_request(plain, "/metrics")[1])
        return {(each.name, each.labels.get("use")): each.value for family in families for each in family.samples}

    def install(pair):
        for source, target in zip(pair, (pki.certificate, pki.key), strict=True):
            source.replace(target)

    monkeypatch.setattr("zraft.etcd.gateway.RELOAD_SECONDS", 0.02)
    pki, end = Pki(tmp_path), datetime(2100, 1, 1, tzinfo=UTC)
    errors, expiry = ("zraft_etcd_reload_errors", None), ("zraft_etcd_certificate_expiry_timestamp_seconds", "server")
    with closing(PortReservation()) as ports:
        plain = SimpleNamespace(port=ports.take())
    with serving(certificates=Certificates(pki.certificate, pki.key, pki.ca), metrics=("127.0.0.1", plain.port)):
        before = metrics()
        assert before[errors] == 0 and (expiry[0], "client_ca") in before
        assert set(re.findall(r"zraft_etcd_\w+", RULES.read_text())) <= {name for name, _ in before}
        install(pki.issue("gateway", **EXPIRED))
        eventually("the failed reload is reported", lambda: metrics()[errors] == 1)
        assert metrics()[expiry] == before[expiry]
        install(pki.issue("gateway", not_after=end))
        eventually("the error is cleared", lambda: metrics()[errors] == 0)
        assert metrics()[expiry] == end.timestamp()
