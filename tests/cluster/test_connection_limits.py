"""A node keeps serving while its ports get more idle connections than it has file descriptors."""

import json
import socket
import subprocess
import sys
from contextlib import ExitStack
from http.client import HTTPConnection

import pytest

from tests.cluster.cluster import HOST, Cluster
from zraft import Client
from zraft.auth import directory

FILES = 256
IDLE = {"client": 150, "peer": 100, "http": 30, "json": 8}


@pytest.mark.sample(1)
@pytest.mark.parametrize("has_auth", [False, True])
def test_idle_connections_lock_nobody_out(tmp_path, has_auth):
    with Cluster(tmp_path, 2) as unused:  # for its free ports
        own, other = unused.nodes["n1"].config["cluster"].values()
    config = {"node": "n1", "data_dir": "data", "cluster": {"n1": own}, "json": other["client"], "http": other["peer"]}
    ports = {name: int({**config, **own}[name].rpartition(":")[2]) for name in IDLE}
    credentials = None
    if has_auth:
        directory.create(tmp_path / "auth")
        config |= {"auth_dir": "auth", "json_role": "read"}
        credentials = tmp_path / "auth" / "admin.key"
    (tmp_path / "node.yaml").write_text(json.dumps(config))
    command = ["sh", "-c", f'ulimit -n {FILES}; exec "$@"', "sh", sys.executable, "-m", "zraft.cli.node", "node.yaml"]
    with subprocess.Popen(command, cwd=tmp_path) as node, ExitStack() as stack:
        stack.callback(node.kill)

        def connect(name):
            return stack.enter_context(socket.create_connection((HOST, ports[name]), 30))

        def client():
            return stack.enter_context(Client(own["client"], credentials=credentials, timeout=30))

        early = client()
        early.set("key", "before")
        for name, count in IDLE.items():
            for _ in range(count):
                connect(name)
        client().set("key", "during")
        assert early.get("key") == b"during"
        http = HTTPConnection(HOST, ports["http"], timeout=30)
        stack.callback(http.close)
        http.request("GET", "/livez")
        assert http.getresponse().read() == b"ok\n"
        lines = connect("json")
        lines.sendall(b'{"op": "get", "key": "key"}\n')
        assert json.loads(lines.recv(1000))["value"] == "during"
        node.terminate()
        assert node.wait(30) == 0
