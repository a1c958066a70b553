"""Runs a single node under a `ulimit`."""

import json
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests.cluster.cluster import Cluster
from zraft import Client
from zraft.auth import directory


def prepare_node(folder, limit, has_auth, **settings):
    """Configure a single node. Return the command that runs it under this `ulimit`, and its configuration."""
    with Cluster(folder, 2) as unused:  # for its free ports
        own, other = unused.nodes["n1"].config["cluster"].values()
    config = {"node": "n1", "data_dir": "data", "cluster": {"n1": own}, "json": other["client"], "http": other["peer"]}
    if has_auth:
        directory.create(folder / "auth")
        config |= {"auth_dir": "auth", "json_role": "read"}
    (folder / "node.yaml").write_text(json.dumps(config | settings))
    command = ["sh", "-c", f'ulimit {limit}; exec "$@"', "sh", sys.executable, "-m", "zraft.cli.node", "node.yaml"]
    return command, config


@contextmanager
def limited_node(folder, limit, has_auth=False, **settings):
    """Yield the process of a single node under this `ulimit`, a client of it, and its configuration."""
    command, config = prepare_node(folder, limit, has_auth, **settings)
    own = config["cluster"]["n1"]
    options = {"endpoints": own["client"], "credentials": folder / "auth" / "admin.key" if has_auth else None}
    with subprocess.Popen(command, cwd=folder) as node, ExitStack() as stack:
        stack.callback(node.kill)
        node.options, node.config = {**options, "timeout": 60}, config
        node.client = stack.enter_context(Client(**node.options))
        node.client.set("key", "first")
        yield node
        node.client.set("key", "last")
        node.terminate()
        assert node.wait(30) == 0


def address_of(endpoint):
    host, _, port = endpoint.removeprefix("tcp://").rpartition(":")
    return host, int(port)
