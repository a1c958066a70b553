"""Generates the stored data of a release from 0.17.0 on, by running laundry.py and laundry_site with that release.

`data/laundry_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node, at feature level 6
    backup          a backup of it
    tasks.json      the ids of the frameworks' tasks
    expected.json   the release's responses

The store has a unique job in each state under a quota, shared leases, two rate limits with one name, a replicated
object with a `frozendict`, an unordered session, and a waiting and a finished task of Django, Celery and Dramatiq. The
archive is generated once, by:

    python -m tests.compatibility.laundry_data VERSION
"""

import json
import os
from pathlib import Path
from unittest.mock import patch

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.bank_data import copy_nodes
from tests.compatibility.released import Cluster, cli, interpreter, run_python, set_through_json

ARCHIVES = archives_since("0.17.0", "laundry_data")


def run_site(code: Path, cluster: Cluster, action: str, folder: Path) -> str:
    """Run laundry_site with the zraft in `code`, and return its output."""
    with patch.dict(os.environ, ZRAFT_ENDPOINTS=",".join(cluster.endpoints)):
        done = run_python(code, str(Path(__file__).with_name("laundry_site")), action, str(folder / "tasks.json"))
    assert done.returncode == 0, done.stderr
    return done.stdout


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    with Cluster(code, 1, work / "cluster") as cluster:
        cluster.start()
        run_site(code, cluster, "store", folder)
        set_through_json(cluster.nodes["n1"], "laundry/unordered")
        with interpreter(code, cluster) as old:
            old("(laundry := import_module('laundry')).__name__")
            old("client.set_quota('laundry/', 100_000)")
            old("laundry.publish_prices(client)")
            assert old("[limit.acquire(cost=3) for limit in laundry.limits(client)]") == [True, True]
            assert old("laundry.limits(client)[1].acquire(cost=4)")
            expected = {"ids": old("(ids := laundry.fill(client))"), "jobs": old("laundry.describe(client, ids)")}
            # The leases of the workers and the replica would expire while a test reads the data.
            old("[client.revoke_lease(lease.id) for lease in client.leases() if lease.ttl < 86400]")
            expected["contents"] = old("import_module('warehouse').contents(client)")
            cluster.kill_node("n1")
        copy_nodes(cluster, folder)
        cluster.start()
        cli(code, "-e", cluster.endpoints[0], "backup", folder / "backup")
    (folder / "expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    generate(ARCHIVES, make)
