"""Health checks and metrics."""

import pytest

from tests.unit.etcd.http_client import http_request
from zraft.etcd.api import Api


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        ("/livez", 200, "ok"),
        ("/readyz", 503, "[-]linearizable_read failed: no quorum"),
        ("/readyz?exclude=linearizable_read&verbose", 200, "[+]serializable_read ok"),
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


def test_metrics_count_calls_by_status(new_gateway):
    for body in (b'{"key":"YQ=="}', b"{}", b"{}"):
        http_request(new_gateway, "/v3/kv/put", body)
    _, text = http_request(new_gateway, "/metrics")
    assert "etcd_server_has_leader 1" in text
    for code, count in (("OK", 1), ("InvalidArgument", 2)):
        assert f'_total{{grpc_code="{code}",grpc_method="Put",grpc_service="etcdserverpb.KV"}} {count}' in text
