"""Generates the stored data of a release from 0.6.0 on, by running mailroom.py with its client and nodes.

`data/mailroom_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node; one of the `QUEUES` is in its snapshot, and one only in its log
    backup          a backup of it
    expected.json   the release's responses

Each queue has waiting, delayed, retried, claimed and dead jobs, and under `NAME/.idle/` the places of idle workers of
0.6.0 that were killed. Beside it are a lock and a key with a TTL. The archive is generated once, by:

    python -m tests.compatibility.mailroom_data VERSION
"""

import json
from pathlib import Path
from typing import Any

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.bank_data import copy_nodes, list_items
from tests.compatibility.mailroom import TIMEOUT_SECONDS, YEAR_SECONDS
from tests.compatibility.released import Cluster, cli, interpreter, unpack_released_code
from zraft.local.cluster import eventually

ARCHIVES = archives_since("0.6.0", "mailroom_data")

QUEUES = ("in-snapshot", "in-log")
IDLE_WORKERS = 5


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    with Cluster(code, 1, work / "cluster") as cluster:
        cluster.start()
        expected = write(cluster, unpack_released_code("0.6.0", work / "idle-workers"))
        # Copied before the backup is taken, which moves everything into a snapshot.
        copy_nodes(cluster, folder)
        cluster.start()
        cli(code, "-e", cluster.endpoints[0], "backup", folder / "backup")
    (folder / "expected.json").write_text(json.dumps(expected))


def write(cluster: Cluster, idle_workers_code: Path) -> dict[str, Any]:
    """Store the queues, and kill the node. Return what the release read."""
    unwanted = {}
    with interpreter(cluster.code, cluster) as old:
        old("(mailroom := import_module('mailroom')).__name__")
        for name in QUEUES:
            unwanted[name] = old(f"mailroom.add_unavailable_jobs(client, {name!r})")
            leave_places(cluster, idle_workers_code, name)
            old(f"mailroom.add_waiting_jobs(client, {name!r})")
            old(f"mailroom.add_leased_keys(client, {name!r})")
            if name == "in-snapshot":
                old(f"client.snapshot({cluster.endpoints[0]!r})")
        expected = {
            "contents": old("import_module('warehouse').contents(client)"),
            "items": {name: list_items(cluster, name) for name in QUEUES},
            "unwanted": unwanted,
        }
        cluster.kill_node("n1")
    return expected


def leave_places(cluster: Cluster, code: Path, name: str) -> None:
    """Let idle workers line up, and kill them. Their places do not expire, so that no test can rely on that."""
    with interpreter(code, cluster) as idle:
        idle(f"setattr(import_module('zraft.recipes.queue.line'), 'PLACE_TTL', {YEAR_SECONDS})")
        idle(f"import_module('mailroom').start_idle_workers({cluster.endpoints[0]!r}, {name!r}, {IDLE_WORKERS})")
        count_places = f"len(client.range('{name}/.idle/'))"
        eventually("the workers have lined up", lambda: idle(count_places) == IDLE_WORKERS, TIMEOUT_SECONDS)


if __name__ == "__main__":
    generate(ARCHIVES, make)
