"""The zraft-etcd command: options, startup errors and logging."""

import asyncio
import errno
import socket
import sys
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner

from tests.unit.etcd.memory_client import MemoryClient
from zraft.auth import directory
from zraft.cli.etcd import cli
from zraft.etcd import gateway
from zraft.etcd.auth.authentication import AuthPolicy
from zraft.etcd.store import GatewayStore, member_id_of
from zraft.local.configs import write_configs


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--listen", "127.0.0.1:2379"], "expected http://HOST:PORT or https://HOST:PORT, got '127.0.0.1:2379'"),
        (["--listen", "https://127.0.0.1:2379"], "https requires --cert-file and --key-file"),
        (["--cert-file=a", "--key-file=b"], "require --listen https://"),
        (["--client-cert-auth"], "requires --trusted-ca-file"),
        (["--credentials-dir=a"], "requires --client-cert-auth, or else --credentials"),
        (["--credentials-dir=a", "--trusted-ca-file=b"], "require --listen https://"),
        (["--auth-token-ttl=0"], "require --credentials-dir"),
        (["--anonymous-user=a"], "require --credentials-dir"),
        (["--anonymous-user=a", "--credentials-dir=a", "--client-cert-auth"], "cannot be combined"),
        (["--credentials-dir="], "expected a path"),
        (["--listen-metrics-urls=https://127.0.0.1:2381"], "must be an http URL"),
        (["--listen", "http://127.0.0.1:99999"], "expected http://HOST:PORT"),
        (["--members", "http://127.0.0.1:2379"], "expected NODE=http://HOST:PORT"),
        (["-e", "127.0.0.1"], "not a valid endpoint"),
    ],
)
def test_bad_arguments_are_refused(arguments, text):
    result = CliRunner().invoke(cli, arguments)
    assert result.exit_code == 2
    assert text in result.output


def test_a_port_in_use_is_named():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        result = CliRunner().invoke(cli, ["--listen", url], prog_name="zraft-etcd")
    assert result.output.startswith(f"zraft-etcd: cannot listen on {url}: ")
    assert result.exit_code == 2


def test_missing_dependencies_produce_an_install_hint(monkeypatch):
    monkeypatch.setitem(sys.modules, "aiohttp", None)
    monkeypatch.delitem(sys.modules, "zraft.etcd.gateway", raising=False)
    result = CliRunner().invoke(cli, [], prog_name="zraft-etcd")
    assert "the Python package aiohttp is missing" in result.output
    assert "install zraft again as zraft[etcd]" in result.output
    assert result.exit_code == 2


@pytest.fixture
def made(monkeypatch):
    """Record the arguments of each Gateway without running it."""
    made = []
    monkeypatch.setattr(gateway, "Gateway", lambda *options, **_: made.append(options))
    monkeypatch.setattr(gateway, "run", AsyncMock())
    return made


def test_the_gateway_takes_its_node_id_from_the_config(tmp_path, made):
    write_configs(tmp_path, 8101)
    assert CliRunner().invoke(cli, ["-c", str(tmp_path / "n2.yaml")]).exit_code == 0
    assert made[0][-1] == "n2"


def test_the_password_options_reach_the_gateway(tmp_path, monkeypatch):
    monkeypatch.setattr(gateway, "Gateway", made := Mock())
    monkeypatch.setattr(gateway, "run", AsyncMock())
    directory.create(tmp_path)
    options = [f"--credentials-dir={tmp_path}", "--auth-token-ttl=300", "--anonymous-user=guest"]
    assert CliRunner().invoke(cli, options, env={"ZRAFT_CREDENTIALS": str(tmp_path / "admin.key")}).exit_code == 0
    assert made.call_args.kwargs["policy"] == AuthPolicy(
        uses_certificates=False, anonymous="guest", token_ttl_seconds=300
    )


def test_headers_identify_the_gateways_node():
    async def header(*node):
        store = GatewayStore(MemoryClient(), *node)
        await store.ask(store.client.revision)
        return store.header()

    assert asyncio.run(header("n2")).member_id == member_id_of("n2")
    assert asyncio.run(header()).member_id == member_id_of("n1"), "the first that answers"


def test_only_too_many_open_files_errors_are_rate_limited(caplog):
    loop = Mock()
    loop.time.return_value = 1000.0
    on_error = gateway.LoopErrors()
    for _ in range(100):
        on_error(loop, {"exception": OSError(errno.EMFILE, "Too many open files")})
    assert caplog.messages == [
        "too many open files: new clients wait until others disconnect; raise the limit (ulimit -n)"
    ]
    on_error(loop, {"exception": OSError(errno.EPIPE, "Broken pipe")})
    loop.default_exception_handler.assert_called_once()


def test_an_unknown_host_gives_a_one_line_error(monkeypatch):
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    monkeypatch.setattr(gateway, "run", AsyncMock(side_effect=unknown))
    result = CliRunner().invoke(cli, ["--listen", "http://n1.test:2379"], prog_name="zraft-etcd")
    assert result.output == "zraft-etcd: cannot listen on http://n1.test:2379: Name or service not known\n"
    assert result.exit_code == 2


def test_the_ipv6_wildcard_also_listens_on_ipv4(made):
    for host in ("[::]", "[::1]", "0.0.0.0"):
        CliRunner().invoke(cli, ["--listen", f"http://{host}:2379"])
    assert [options[1] for options in made] == ["", "::1", "0.0.0.0"]
