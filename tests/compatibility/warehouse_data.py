"""Generates the stored data of 0.4.0 to 0.8.0, by running warehouse.py with their clients, nodes and gateways.

`data/warehouse_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node that has moved, and whose revision was advanced
    backups/        one backup of it, with a stamp and a generated name
    stock.dump      the dump of a replicated object
    keys/           the credentials, which protect nothing else. The client `warehouse` has a password and a rotated key
    old.key         its key from before the rotation
    repairs/        the data directories of another cluster, in which n2 has been repaired and n3 waits for a repair
    expected.json   the release's responses, and a token from its gateway

It is generated once, by:

    python -m tests.compatibility.warehouse_data VERSION
"""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.released import Cluster, cli, interpreter, using
from tests.interop.gateways import Gateways
from zraft.local.cluster import eventually

ARCHIVES = archives_since("0.4.0", "warehouse_data", last="0.14.0")
"""Later releases open a `Stock`, but do not create one, because it has sets."""

PREFIXES = ("warehouse/in-snapshot", "warehouse/in-log")
QUOTA_BYTES = 1 << 20
PREFIX_QUOTA_BYTES = 100_000
FIRST_REVISION = 1_000_000
PASSWORD = "only for this tést"


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    keys = folder / "keys"
    cli(code, "auth", "init", keys)
    cli(code, "auth", "add", keys, "warehouse", "--role", "write", "--prefix", "warehouse/")
    cli(code, "auth", "set-password", keys, "warehouse", stdin=PASSWORD)
    shutil.copy(keys / "warehouse.key", folder / "old.key")
    cli(code, "auth", "rotate", keys, "warehouse")

    with one_node(code, keys, work / "cluster") as cluster:
        cluster.start()
        cluster.move("n1")
        expected = write(cluster)
        # Copied before the backup is taken, which moves everything into a snapshot.
        shutil.copytree(cluster.folder / "n1", folder / "n1")
        cluster.start()
        connect = ("-e", cluster.endpoints[0], "--credentials", cluster.credentials)
        (folder / "backups").mkdir()
        cli(code, *connect, "backup", folder / "backups")
        cli(code, *connect, "objects", "dump", f"{PREFIXES[0]}/stock", folder / "stock.dump")
    for name, path in (("directory", folder / "n1"), ("backup", backup_in(folder))):
        expected[name] = json.loads(cli(code, "-o", "json", "inspect", path))
    make_repairs(folder / "repairs", work / "repairs", code)
    (folder / "expected.json").write_text(json.dumps(expected))


def one_node(code: Path, keys: Path, folder: Path | None = None) -> Cluster:
    cluster = Cluster(code, 1, folder, auth_dir=str(keys), json_role="read", quota_bytes=QUOTA_BYTES)
    cluster.credentials = keys / "admin.key"
    return cluster


def backup_in(folder: Path) -> Path:
    (backup,) = (folder / "backups").iterdir()
    return backup


def write(cluster: Cluster) -> dict[str, Any]:
    """Store everything once before a snapshot and once after it, and kill the node. Return what the release read."""
    with (
        interpreter(cluster.code, cluster, cluster.credentials) as admin,
        interpreter(cluster.code, cluster, cluster.credentials.with_name("warehouse.key")) as application,
    ):

        def store(prefix: str) -> None:
            admin(f"client.set_quota('{prefix}/', {PREFIX_QUOTA_BYTES})")
            admin("client.set_quota('removed/', 1), client.remove_quota('removed/')")
            application(f"warehouse.store(client, {prefix!r})")

        for program in (admin, application):
            program("(warehouse := import_module('warehouse')).__name__")
        admin(f"client.advance_revision({FIRST_REVISION})")
        store(PREFIXES[0])
        # A snapshot records an owner's use of the reserve only while the store is full.
        admin(f"client.set('filler', bytes({QUOTA_BYTES} - client.status()[0]['store_bytes'] - 300))")
        application("warehouse.hold(client, 'warehouse/in-reserve/lock')")
        assert admin("client.status()[0]['store_bytes']") > QUOTA_BYTES
        admin(f"client.snapshot({cluster.endpoints[0]!r}), client.delete('filler')")
        store(PREFIXES[1])
        expected = {"contents": admin("warehouse.contents(client)")}
        cluster.kill_node("n1")
    return expected


def make_repairs(folder: Path, work: Path, code: Path) -> None:
    with Cluster(code, 3, work) as cluster, cluster.client(30) as client:

        def damage(name: str) -> None:
            cluster.kill_node(name)
            max((work / name).glob("*.wal")).unlink()
            cluster.nodes[name].start()

        cluster.start()
        client.set("key", "value")
        cluster.wait_converged()
        damage("n2")
        cluster.wait_repaired("n2")
        for name in ("n1", "n2"):  # without its peers, n3 cannot be repaired
            cluster.kill_node(name)
        damage("n3")
        eventually("n3 waits for its repair", lambda: cluster.statuses().get("n3", {}).get("repair"))
    for name in cluster.nodes:
        shutil.copytree(work / name, folder / name)


@contextmanager
def gateway(code: Path, cluster: Cluster) -> Iterator[str]:
    """Run an etcd gateway with the zraft in `code`, which checks the cluster's passwords. Yield its URL."""
    with using(code):
        gateways = Gateways(cluster, cluster.credentials, options=[f"--credentials-dir={cluster.credentials.parent}"])
    with gateways:
        yield gateways.urls[0]


def post(url: str, body: dict[str, str], token: str = "") -> dict[str, Any]:
    request = Request(url, json.dumps(body).encode(), {"Authorization": token} if token else {})
    with build_opener(ProxyHandler({})).open(request, timeout=30) as response:
        return json.load(response)


def log_in(url: str) -> str:
    return post(f"{url}/v3/auth/authenticate", {"name": "warehouse", "password": PASSWORD})["token"]


if __name__ == "__main__":
    generate(ARCHIVES, make)
