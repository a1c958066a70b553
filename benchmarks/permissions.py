"""The cost of prefix permissions: put and get throughput of three nodes, with unrestricted and restricted credentials.

Both kinds of credentials take turns on one cluster, so that background load affects them equally.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from statistics import median

import click

from zraft.auth import directory
from zraft.auth.roles import Role
from zraft.bench.load import KEY_PREFIX
from zraft.testing import Cluster


def throughput(cluster: Cluster, credentials: Path, operation: str, seconds: float) -> float:
    """Return the operations per second that zraft-bench measures."""
    command = [sys.executable, "-m", "zraft.cli.bench", operation, "-o", "json", "--keys", "1000"]
    command += ["-e", ",".join(cluster.endpoints), "--credentials", str(credentials)]
    command += ["--warm-up", "0.2", "--duration", str(seconds)]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return float(report["ops_per_s"])


@click.command(help=__doc__)
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True, help="Measurements per median.")
@click.option("--seconds", type=click.FloatRange(0.1), default=1.3, show_default=True, help="Length of a measurement.")
def main(rounds: int, seconds: float) -> None:
    with Cluster(auth=True, chaos=False) as cluster:
        auth_dir = cluster.folder / "keys"
        unrestricted = directory.add(auth_dir, "unrestricted", Role.WRITE)
        restricted = directory.add(auth_dir, "restricted", Role.WRITE, [b"app/", KEY_PREFIX], [b"config/"])
        cluster.start()
        for operation in ("put", "get"):
            rates: dict[Path, list[float]] = {unrestricted: [], restricted: []}
            for number in range(rounds):
                for credentials in reversed(rates) if number % 2 else rates:
                    rates[credentials].append(throughput(cluster, credentials, operation, seconds))
            for credentials, measured in rates.items():
                rate, spread = median(measured), f"{min(measured):,.0f} to {max(measured):,.0f}"
                share = rate / median(rates[unrestricted])
                click.echo(f"{operation} {credentials.stem:12} {rate:8,.0f} ops/s {share:5.0%}  ({spread})")


if __name__ == "__main__":
    main()
