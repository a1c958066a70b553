"""Generates the stored data of a release from 0.15.0 on, by running studio.py with its client and nodes.

`data/studio_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node
    backup          a backup of it
    export.jsonl    the output of `zraft-cli export` for a key with a TTL and a delayed job
    expected.json   the release's responses

The store has a job with each kind of result, a member that owns all partitions, a semaphore with one holder, and a
replicated object with shared references and a cycle. The archive is generated once, by:

    python -m tests.compatibility.studio_data VERSION
"""

import json
from pathlib import Path

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.bank_data import copy_nodes
from tests.compatibility.released import Cluster, cli, interpreter

ARCHIVES = archives_since("0.15.0", "studio_data")


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    with Cluster(code, 1, work / "cluster") as cluster:
        cluster.start()
        with interpreter(code, cluster) as old:
            old("(studio := import_module('studio')).__name__")
            old("studio.hire_cast(client, 'cast')")
            old("client.set('visits/pass', 'day', ttl=studio.YEAR_SECONDS)")
            assert old("studio.try_permit(client, 'stages')")
            expected = {
                "ids": old("studio.finish_jobs(client, 'renders')"),
                "delayed": old("Queue(client, 'visits/tours').put('premiere', delay=100 * studio.YEAR_SECONDS)"),
                "tokens": old("studio.Owner(client, 'crews').wait_for_all()"),
                "contents": old("import_module('warehouse').contents(client)"),
            }
            cluster.kill_node("n1")
        copy_nodes(cluster, folder)
        cluster.start()
        cli(code, "-e", cluster.endpoints[0], "backup", folder / "backup")
        (folder / "export.jsonl").write_text(cli(code, "-e", cluster.endpoints[0], "export", "visits/"))
    (folder / "expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    generate(ARCHIVES, make)
