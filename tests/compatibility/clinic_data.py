"""Generates the stored data of a release from 0.16.0 on, by running clinic.py with its client and nodes.

`data/clinic_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node
    backup          a backup of it
    export.jsonl    the output of `zraft-cli export`, with the times at which its keys expire
    expected.json   the release's responses

The store has waiting jobs of several priorities, the markers that make them unique, and the window of a rate limit that
has room for one more call. The archive is generated once, by:

    python -m tests.compatibility.clinic_data VERSION
"""

import json
from pathlib import Path

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.bank_data import copy_nodes
from tests.compatibility.clinic import CALLS
from tests.compatibility.released import Cluster, cli, interpreter

ARCHIVES = archives_since("0.16.0", "clinic_data")


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    with Cluster(code, 1, work / "cluster") as cluster:
        cluster.start()
        with interpreter(code, cluster) as old:
            old("(clinic := import_module('clinic')).__name__")
            for _ in range(CALLS - 1):
                assert old("clinic.try_call(client, 'clinic/pager')")
            expected = {
                "ids": old("clinic.admit(client, 'clinic/patients')"),
                "contents": old("import_module('warehouse').contents(client)"),
            }
            cluster.kill_node("n1")
        copy_nodes(cluster, folder)
        cluster.start()
        cli(code, "-e", cluster.endpoints[0], "backup", folder / "backup")
        (folder / "export.jsonl").write_text(cli(code, "-e", cluster.endpoints[0], "export", "clinic/"))
    (folder / "expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    generate(ARCHIVES, make)
