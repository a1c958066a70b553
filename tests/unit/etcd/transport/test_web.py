"""HTTP behavior not covered by the recorded responses: health, members, CORS and unsupported methods."""

import json

import pytest

from tests.unit.etcd.http_client import http_request
from zraft.errors import Unavailable


def test_version_is_made_of_numbers(gateway):
    _, answer = http_request(gateway, "/version")
    assert [int(part) for part in answer["etcdserver"].split(".")] >= [3, 4, 0]


def test_health_reports_an_unavailable_cluster(gateway, monkeypatch):
    async def fail(*_):
        raise Unavailable("no leader")

    monkeypatch.setattr(gateway._client, "_execute", fail)
    response, answer = http_request(gateway, "/health")
    assert (response.status, json.loads(answer)["health"]) == (503, "false")


def test_members_are_the_gateways(gateway):
    _, answer = http_request(gateway, "/v3/cluster/member/list", b"{}")
    urls = {member["name"]: member["clientURLs"] for member in answer["members"]}
    port = gateway.port
    assert urls == {
        "n1": [f"http://10.0.0.1:{port}"],
        "n2": ["http://gateway.test:80"],
        "n3": [f"http://10.0.0.3:{port}"],
    }
    _, status = http_request(gateway, "/v3/maintenance/status", b"{}")
    assert status["leader"] in {member["ID"] for member in answer["members"]}


@pytest.mark.parametrize(("origin", "status"), [("https://allowed.test", 200), ("https://other.test", 403)])
def test_cors_rejects_unlisted_origins(gateway, origin, status):
    response, _ = http_request(gateway, "/v3/kv/range", b'{"key":"YQ=="}', origin=origin)
    assert response.status == status
    assert response.getheader("Access-Control-Allow-Origin") == (origin if status == 200 else None)


@pytest.mark.parametrize("path", ["maintenance/hash", "auth/enable", "cluster/member/add"])
def test_unsupported_methods_return_501(gateway, path):
    response, answer = http_request(gateway, f"/v3/{path}", b"{}")
    assert (response.status, answer["code"]) == (501, 12)
    assert path in answer["message"]


def test_invalid_base64_is_rejected_at_any_depth(gateway):
    put = {"requestPut": {"key": "YQ==", "value": "plain text"}}
    for path, body in (("put", put["requestPut"]), ("txn", {"success": [{"request_txn": {"success": [put]}}]})):
        response, answer = http_request(gateway, f"/v3/kv/{path}", json.dumps(body).encode())
        assert response.status == 400
        assert "base64, not 'plain text'" in answer["message"]


@pytest.mark.parametrize(
    ("path", "body"), [("range", b'{"sort_order":Infinity}'), ("txn", rb'{"success":[{"requestPut":"\ud800"}]}')]
)
def test_unexpected_protobuf_errors_return_400(gateway, path, body):
    response, answer = http_request(gateway, f"/v3/kv/{path}", body)
    assert (response.status, answer["code"]) == (400, 3)
