"""Generates the stored data of a release from 0.3.0 on, by running shop.py with its client and node.

`data/shop_data-VERSION.tar.gz` contains the data directory of a killed node n1 at the release's feature level, a
backup, the credentials directory `keys`, which protects nothing else, and the release's responses in `expected.json`.
It is generated once, by:

    python -m tests.compatibility.shop_data VERSION
"""

import json
import shutil
from pathlib import Path

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.released import Cluster, cli, interpreter

ARCHIVES = archives_since("0.3.0", "shop_data")

PREFIXES = ("shop/in-snapshot", "shop/in-log")
QUOTA_BYTES = 2 << 20
LARGE_VALUE_BYTES = 1536 << 10
"""Above the limit of feature level 2. The quota has room for only one such value."""


def make(folder: Path, work: Path, code: Path) -> None:
    """Use a released node to generate the archive's files in `folder`. `work` is for temporary ones."""
    keys = folder / "keys"
    cli(code, "auth", "init", keys)
    cli(code, "auth", "add", keys, "shop", "--role", "write", "--prefix", "shop/", "--read-prefix", "config/")
    cli(code, "auth", "add", keys, "auditor", "--role", "write", "--prefix", "shop/")
    with Cluster(code, 1, work / "cluster", auth_dir=str(keys), json_role="read", quota_bytes=QUOTA_BYTES) as cluster:
        cluster.credentials = keys / "admin.key"
        cluster.start()
        node = cluster.nodes["n1"]
        connect = ("-e", node.endpoint, "--credentials", cluster.credentials)
        with interpreter(code, cluster, cluster.credentials) as admin:
            admin(f"client.set('config/large', bytes({LARGE_VALUE_BYTES}))")
        with interpreter(code, cluster, keys / "shop.key") as old:
            old(f"(shop := import_module('shop')).store(client, {PREFIXES[0]!r})")
            cli(code, *connect, "snapshot")
            old(f"shop.store(client, {PREFIXES[1]!r})")
            expected = old("shop.contents(client)") | {"store_bytes": old("client.status()[0]['store_bytes']")}
            # Copied before the backup is taken, which moves everything into a snapshot.
            node.kill()
        shutil.copytree(cluster.folder / "n1", folder / "n1")
        cluster.start()
        cli(code, *connect, "backup", folder / "backup")
    (folder / "expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    generate(ARCHIVES, make)
