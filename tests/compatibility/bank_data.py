"""Generates the stored data of a release from 0.5.0 on, by running bank.py with its client and nodes.

`data/bank_data-VERSION.tar.gz` contains:

    n1/             the data directory of a killed node, with the queues and replicated objects
    backup          a backup of it
    safety-stop/    the data directories of a cluster in which n3 has stopped, because n1 and n2 were rolled back
    set-aside/      those of a cluster from which n3 was removed, and then set aside
    expected.json   the release's responses

Each of the `QUEUES` has waiting, delayed, claimed and dead items. The replicated objects are:

    closed          a checksum covers its whole log
    busy            its caller was killed while it was busy, so it has only a mark, and an unverified tail
    voted           two releases were killed together, and the one that was then refused has left its vote
    recovered       it was recovered with code that charges a fee

The archive is generated once, by:

    python -m tests.compatibility.bank_data VERSION
"""

import json
import shutil
from pathlib import Path
from typing import Any

from tests.compatibility.archives import archives_since, generate
from tests.compatibility.released import Cluster, cli, interpreter
from zraft.local.cluster import eventually

ARCHIVES = archives_since("0.5.0", "bank_data")

QUEUES = ("in-snapshot", "in-log")
COUNTS = {"waiting": 2, "delayed": 2, "claimed": 1, "dead": 1}
SECONDS = 60.0


def make(folder: Path, work: Path, code: Path) -> None:
    """Generate the archive's files in `folder`. `work` is for temporary ones."""
    with Cluster(code, 1, work / "cluster") as cluster:
        cluster.start()
        expected = write(cluster)
        # Copied before the backup is taken, which moves everything into a snapshot.
        copy_nodes(cluster, folder)
        cluster.start()
        cli(code, "-e", cluster.endpoints[0], "backup", folder / "backup")
    for name, prepare in (("safety-stop", cause_safety_stop), ("set-aside", set_aside)):
        with Cluster(code, 3, work / name) as cluster:
            cluster.start()
            set_key(cluster, "first")
            cluster.wait_converged(SECONDS)
            prepare(cluster)
        copy_nodes(cluster, folder / name)
    (folder / "expected.json").write_text(json.dumps(expected))


def write(cluster: Cluster) -> dict[str, Any]:
    """Store the queues and objects, and kill the node. Return what the release read."""
    with interpreter(cluster.code, cluster) as old:
        old("(bank := import_module('bank')), (run_and_die := import_module('gallery').run_and_die)")
        assert old("run_and_die(lambda: bank.deposit_until_marked(client, 'busy'))") == 0
        assert old("not any(client.get('busy/live/checksum'))"), "the log became quiet: repeat on an idle machine"
        assert old("run_and_die(lambda: bank.deposit_with_two_releases(client, 'voted'))") == 0
        assert old("bank.balance(client, 'voted')") == "VersionMismatch"
        old(f"bank.fill_queue(client, {QUEUES[0]!r})")
        old(f"client.snapshot({cluster.endpoints[0]!r})")
        old(f"bank.fill_queue(client, {QUEUES[1]!r})")
        for name in ("closed", "recovered"):
            assert old(f"run_and_die(lambda: bank.deposit_until_quiet(client, {name!r}))") == 0
        assert old("bank.balance(client, 'recovered', bank.AccountWithFee, recover=True)") == 99
        expected = {
            "contents": old("import_module('warehouse').contents(client)"),
            "busy_deposits": old("len(client.range('busy/live/log/'))"),
            "items": {name: list_items(cluster, name) for name in QUEUES},
        }
        cluster.kill_node("n1")
    return expected


def list_items(cluster: Cluster, queue: str) -> list[list[object]]:
    """Return what the cluster's version of `queues show` lists, without the remaining times.

    Up to 0.6.0, the id was the name of the item's key, which a retry changes. That name is compared in all versions.
    An id that differs from it, as it can for a job that a later version has retried, is compared too.
    """
    items = json.loads(cli(cluster.code, "-e", cluster.endpoints[0], "-o", "json", "queues", "show", queue))
    rows = []
    for item in items:
        name = item.get("key", item["id"]).removeprefix(f"{queue}/items/")
        ids = [] if "key" not in item or item["id"] == name.partition("+")[0] else [item["id"]]
        rows.append([name, *ids, *(item[field] for field in ("state", "attempts", "lease", "value"))])
    return rows


def cause_safety_stop(cluster: Cluster) -> None:
    """Roll back n1 and n2 while n3 is paused, so that it has the only copy of an acknowledged write."""
    n1, n2, n3 = cluster.nodes.values()
    copies = cluster.folder / "copies"
    for node in (n1, n2, n3):
        node.kill()
    copy_nodes(cluster, copies)
    cluster.start()
    cluster.lead("n1")
    set_key(cluster, "only on n3")
    term = cluster.wait_converged(SECONDS)["n3"]["term"]
    n3.pause()
    for node in (n1, n2):
        node.kill()
        shutil.rmtree(cluster.folder / node.name)
        shutil.copytree(copies / node.name, cluster.folder / node.name)
    for node in (n1, n2):
        node.start()
    while cluster.statuses([cluster.leader()]).popitem()[1]["term"] <= term:  # or n3 could be elected
        cluster.lead("n1")
        cluster.lead("n2")
    set_key(cluster, "after the rollback")
    n3.resume()
    wait_for_safety_stop(cluster)


def wait_for_safety_stop(cluster: Cluster) -> None:
    def has_stopped() -> bool:
        repair = cluster.statuses().get("n3", {}).get("repair") or {}
        return "until you decide" in repair.get("waiting", "")

    eventually("n3 waits for a decision", has_stopped, SECONDS)


def set_aside(cluster: Cluster) -> None:
    cluster.kill_node("n3")
    cli(cluster.code, "-e", ",".join(cluster.endpoints), "--timeout", 30, "members", "remove", "n3")
    cli(cluster.code, "-c", cluster.nodes["n3"].config_path, "set-aside")
    set_key(cluster, "after the removal")


def set_key(cluster: Cluster, value: str) -> None:
    cli(cluster.code, "-e", ",".join(cluster.endpoints), "--timeout", 30, "set", "key", value)


def copy_nodes(cluster: Cluster, folder: Path) -> None:
    for name in cluster.nodes:
        shutil.copytree(cluster.folder / name, folder / name)


if __name__ == "__main__":
    generate(ARCHIVES, make)
