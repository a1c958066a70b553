"""Generates the stored data of a release from 0.7.0 on, by running printshop.py with its client and nodes.

`data/printshop_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node; one of the `QUEUES` is in its snapshot, and one only in its log
    backup          a backup of it
    expected.json   the release's responses, and what its worker saw when it drained the queues afterwards

Each queue has failed, timed out, crashed, delayed, dead and requeued jobs, with their records under `NAME/.errors/`.
Beside the snapshot is the summary of deletions that are older than its history. The archive is generated once, by:

    python -m tests.compatibility.printshop_data VERSION
"""

import json
from pathlib import Path
from typing import Any

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.bank_data import copy_nodes
from tests.compatibility.released import Cluster, cli, interpreter

ARCHIVES = archives_since("0.7.0", "printshop_data")

QUEUES = ("in-snapshot", "in-log")
SHOWN_FIELDS = ("id", "key", "state", "attempts", "lease", "value", "error", "failed_at")


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    with Cluster(code, 1, work / "cluster") as cluster:
        cluster.start()
        expected = write(cluster)
        # Copied before the backup is taken, which moves everything into a snapshot.
        copy_nodes(cluster, folder)
        cluster.start()
        cli(code, "-e", cluster.endpoints[0], "backup", folder / "backup")
        with interpreter(code, cluster) as old:
            expected["drained"] = {
                name: old(f"import_module('printshop').drain(client, {name!r})")
                for queue in QUEUES
                for name in (queue, f"{queue}/dead")
            }
    (folder / "expected.json").write_text(json.dumps(expected))


def write(cluster: Cluster) -> dict[str, Any]:
    """Store the queues and the deletions, and kill the node. Return what the release read."""
    ids = {}
    with interpreter(cluster.code, cluster) as old:
        old("(printshop := import_module('printshop')).__name__")
        since = old("printshop.delete_and_drop_history(client)")
        for name in QUEUES:
            ids[name] = old(f"printshop.add_jobs(client, {name!r})")
            cli(cluster.code, "-e", cluster.endpoints[0], "queues", "requeue", name, ids[name]["requeued"])
            if name == "in-snapshot":
                old(f"client.snapshot({cluster.endpoints[0]!r})")
                snapshot_index = cluster.statuses()["n1"]["snapshot_index"]
        old("client.set_many({'printers/b': '', 'trays/c': '', 'spool/c': '', 'session': '', 'absent': ''})")
        expected = {
            "contents": old("import_module('warehouse').contents(client)"),
            "ids": ids,
            "jobs": {name: list_jobs(cluster, name) for name in QUEUES},
            "before_deletions": since,
        }
        assert cluster.statuses()["n1"]["snapshot_index"] == snapshot_index, "both queues are in a snapshot"
        cluster.kill_node("n1")
    return expected


def list_jobs(cluster: Cluster, queue: str) -> list[dict[str, Any]]:
    """Return the jobs and then the dead letters that the cluster's version of `queues show` lists."""
    show = ["-e", cluster.endpoints[0], "-o", "json", "queues", "show", queue]
    jobs = [job for state in ([], ["--state", "dead"]) for job in json.loads(cli(cluster.code, *show, *state))]
    return [{field: job[field] for field in SHOWN_FIELDS} for job in jobs]


if __name__ == "__main__":
    generate(ARCHIVES, make)
