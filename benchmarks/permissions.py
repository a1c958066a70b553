"""The cost of prefix permissions: put and get throughput of three nodes, with unrestricted and restricted credentials.

Both kinds of credentials take turns on one cluster, so that background load affects them equally.
"""

import json
import subprocess
import sys
from pathlib import Path

import click
from rounds import (
    RATE,
    Benchmark,
    Results,
    interleaved,
    rounds_option,
    seconds_option,
)

from zraft.auth import directory
from zraft.bench.load import KEY_PREFIX
from zraft.protocol.kinds import Role
from zraft.testing import Cluster


def throughput(cluster: Cluster, credentials: Path, operation: str, seconds: float) -> float:
    """Return the operations per second that zraft-bench measures."""
    command = [sys.executable, "-m", "zraft.cli.bench", operation, "-o", "json", "--keys", "1000"]
    command += ["-e", ",".join(cluster.endpoints), "--credentials", str(credentials)]
    command += ["--warm-up", "0.2", "--duration", str(seconds)]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return float(report["ops_per_s"])


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
def main(rounds: int, seconds: float) -> None:
    results = Results(("operation", "credentials"), (RATE,), ("unrestricted",))
    with Cluster(auth=True, chaos=False) as cluster:
        auth_dir = cluster.folder / "keys"
        unrestricted = directory.add(auth_dir, "unrestricted", Role.WRITE)
        restricted = directory.add(auth_dir, "restricted", Role.WRITE, [b"app/", KEY_PREFIX], [b"config/"])
        cluster.start()
        for credentials in interleaved([unrestricted, restricted], rounds):
            for operation in ("put", "get"):
                rate = throughput(cluster, credentials, operation, seconds)
                results.add((operation, credentials.stem), {RATE.field: rate})
    click.echo(results.table())


if __name__ == "__main__":
    main()
