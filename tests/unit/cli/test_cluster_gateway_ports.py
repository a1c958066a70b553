"""The ports of the gateways that `zraft-cluster --etcd` starts."""

import socket

import pytest

from tests.unit.cli.programs import run_cluster
from zraft.local import ports as local_ports
from zraft.local.configs import write_configs
from zraft.node.config import load_config


@pytest.mark.parametrize(
    ("in_use", "first_port", "expected"),
    [(None, None, [2379, 22379, 32379]), (22379, None, [8401, 8402, 8403]), (None, 4000, [4000, 4001, 4002])],
)
def test_choice_of_ports(tmp_path, monkeypatch, in_use, first_port, expected):
    monkeypatch.setattr(local_ports, "is_free", lambda port: port != in_use)
    urls = local_ports.gateway_urls(list(map(load_config, write_configs(tmp_path, 8101))), first_port)
    assert list(urls.values()) == [f"http://127.0.0.1:{port}" for port in expected]


def test_a_port_conflict_is_reported_before_anything_starts(tmp_path):
    write_configs(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        result = run_cluster("--configs", tmp_path, "--etcd-port", port)
    assert (result.exit_code, result.stdout) == (2, "")
    assert f"port {port} is not available" in result.stderr


def test_init_repeats_the_option_in_the_next_command(tmp_path):
    assert run_cluster("--init", tmp_path, "--etcd").stdout.endswith(" --etcd\n")


@pytest.mark.parametrize("options", [["--etcd"], ["--etcd-port", 4000]])
def test_no_gateway_opens_a_cluster_with_authentication(tmp_path, monkeypatch, options):
    monkeypatch.setattr("zraft.cli.cluster.ClusterRunner", None)  # nothing may start
    results = [run_cluster("--init", tmp_path, "--auth", *options)]
    assert not any(tmp_path.iterdir())
    write_configs(tmp_path, auth=True)
    results.append(run_cluster("--configs", tmp_path, *options))
    assert [(each.exit_code, "--credentials-dir" in each.stderr) for each in results] == [(2, True)] * 2
