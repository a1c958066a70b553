"""The default endpoints with a cluster of one node, such as that of configs/single.yaml."""

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import run_cli


def test_status_omits_the_unused_default_endpoints(client):
    client.reports[:] = [report("n1", 1, role="leader", members=[member(1)]), silent(2), silent(3)]
    result = run_cli("status")
    assert (result.exit_code, len(result.stdout.splitlines()), result.stderr) == (0, 2, "")


def test_status_shows_an_unused_endpoint_that_the_user_gave(client, monkeypatch):
    client.reports[:] = [report("n1", 1, role="leader", members=[member(1)]), silent(2)]
    monkeypatch.setenv("ZRAFT_ENDPOINTS", "127.0.0.1:7101,127.0.0.1:7102")
    assert "7102" in run_cli("status").stderr
