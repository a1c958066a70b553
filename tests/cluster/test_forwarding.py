"""One address is enough for a client, whichever node is behind it."""

import subprocess
import sys

import zraft
from tests.cluster.hidden import Hidden


def test_one_address_serves_large_values_watches_and_a_transfer(tmp_path):
    with Hidden(folder=tmp_path, auth=True) as cluster:
        addresses = cluster.start_hidden()
        with zraft.Client(addresses.values(), timeout=30, credentials=cluster.credentials) as client:
            client.set("ready", "")
            leader = next(each["node"] for each in client.status(timeout=30) if each["role"] == "leader")
        via, successor = (name for name in addresses if name != leader)

        with zraft.Client(addresses[via], timeout=30, credentials=cluster.credentials) as client:
            watch = client.watch("k", since=client.revision())
            values = [b"small", bytes(1_000_000), b"after the transfer", b"after the kill"]
            for value in values[:2]:
                client.set("k", value)
                assert client.get("k") == value

            options = ["-e", addresses[via], "--credentials", str(cluster.credentials), "--timeout", "30"]
            command = [sys.executable, "-m", "zraft.cli.main", *options, "leader", "transfer", successor]
            assert f"{successor} leads" in subprocess.run(command, capture_output=True, text=True, check=True).stdout
            client.set("k", values[2])
            assert client.status(timeout=30)[0]["client_forwarded"] > 0

            cluster.nodes[successor].kill()
            client.set("k", values[3])
            assert [next(watch).value for _ in values] == values
