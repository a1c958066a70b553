"""What idle clients cost: each registers a key with a lease of 10 s, and watches a key that does not change.

\b
shared-key   All watch the same key.
own-keys     Each watches a key of its own.
credentials  Like shared-key, with encryption and credentials that are restricted to prefixes.
gateway      Like shared-key, with etcd's clients and one zraft-etcd.

The clients are AsyncClients or etcd's Go clients, each with its own connections. They start at random times, because
clients that start together also renew together, which is cheaper. Each measurement has new nodes, and only one store
runs at a time. Server CPU is the sum over the three nodes and the gateway. etcd's clients are divided among its members
and have no credentials, so one measurement of etcd serves all fleets that share a key.
"""

import json
import math
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
from checkouts import against_option, baselines, others
from machine import cpu_seconds
from peers import HERE, eventually
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import Benchmark, Column, Results, interleaved, list_option, rounds_option, running, subset_option
lazy from gateway import OtherGateway  # the gateways need trustme
lazy from peers.gateway import Gateway

from zraft import Client, ZraftError
from zraft.auth import directory
from zraft.bench import cpu
from zraft.cli.shared.program import Number
from zraft.protocol.kinds import Role

TTL = 10
CLIENTS_PER_PROCESS = 250  # a saturated process would send its requests late and in bursts
AUTH_RAMP_UPS = 6  # encrypted connections start more slowly, and clients that queue up for that lose their leases
CHECK_SECONDS = 60
SETTLE_SECONDS = 2  # after the default ramp-up, renewals and watch requests of 5 s then recur at their steady rates
COLUMNS = (
    Column("server CPU, cores", "server_cores", decimals=3),
    Column("busiest process", "busiest_cores", decimals=3),
    Column("client CPU, cores", "client_cores", decimals=3),
    Column("log syncs/s", "syncs_per_s"),
    Column("lost leases", "lost", summary=sum),
)

Fleet = list[subprocess.Popen[str]]


class Setup(NamedTuple):
    store: Zraft | Etcd
    own_keys: bool
    fleets: list[str]  # the rows that show its figures


def generator(store: Zraft | Etcd, credentials: str, clients: int, own_keys: bool, ramp_up: float) -> list[str]:
    if isinstance(store, Etcd):
        return store.generator(True, op="idle", connections=clients, ownkeys=own_keys, ttl=TTL, warmup=ramp_up)
    arguments = json.dumps([store.endpoints, credentials, clients, own_keys, TTL, ramp_up])
    return [store.python, str(HERE / "idle_fleet_load.py"), arguments]


def add_credentials(store: Zraft | Etcd) -> str:
    """Return the path of new credentials once all nodes accept them, or "" if the store needs none."""
    if isinstance(store, Etcd) or not store.has_auth:
        return ""
    path = directory.add(store.cluster.folder / "keys", "fleet", Role.WRITE, [b"services/", b"config/"])
    for endpoint in store.endpoints:
        with Client(endpoint, credentials=path) as client:
            eventually("the nodes accept the credentials", partial(is_accepted, client))
    return str(path)


def is_accepted(client: Client) -> bool:
    with suppress(ZraftError):
        return client.get("config/shared") is None
    return False


@contextmanager
def idling(store: Zraft | Etcd, clients: int, own_keys: bool, ramp_up: float) -> Iterator[Fleet]:
    """Run the clients during the block, which begins once all are registered."""
    processes = math.ceil(clients / CLIENTS_PER_PROCESS)
    credentials = add_credentials(store)
    ramp_up *= AUTH_RAMP_UPS if credentials else 1
    with ExitStack() as cleanup:
        fleet = []
        for number in range(processes):
            command = generator(store, credentials, len(range(number, clients, processes)), own_keys, ramp_up)
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            fleet.append(cleanup.enter_context(process))
            cleanup.callback(process.kill)
        if not all(process.stdout and process.stdout.readline() for process in fleet):
            raise RuntimeError(f"{store.name}: the clients did not start; see their error above")
        yield fleet


def finish(fleet: Fleet) -> int:
    """End the clients, and return how many have lost their lease. Raises RuntimeError if a watch has failed."""
    try:
        return sum(int(process.communicate(timeout=CHECK_SECONDS)[0]) for process in fleet)
    except subprocess.TimeoutExpired, ValueError:
        raise RuntimeError("an idle client failed, or its watch missed a change; retry on an idle machine") from None


def cost(store: Zraft | Etcd, fleet: Fleet, seconds: float) -> dict[str, float]:
    def read_clocks() -> list[float]:
        clients = cpu_seconds(process.pid for process in fleet)
        return [cpu.of_machine(), clients, *(cpu_seconds([pid]) for pid in store.pids())]

    syncs = store.log_syncs()  # outside the measurement, because serving the metrics takes CPU time
    before = read_clocks()
    time.sleep(seconds)
    machine, clients, *servers = ((now - then) / seconds for now, then in zip(read_clocks(), before, strict=True))
    return {
        "server_cores": sum(servers),
        "busiest_cores": max(servers),
        "client_cores": clients,
        "others_cores": machine - sum(servers) - clients,
        "syncs_per_s": (store.log_syncs() - syncs) / seconds,
    }


def setups(fleets: list[str], stores: list[str], against: Path | None) -> Iterator[Setup]:
    for name in fleets:
        subjects: list[Zraft | Etcd] = []
        if name == "gateway":
            subjects += [Gateway()] if "zraft" in stores else []
            subjects += [OtherGateway(against)] if against else []
        else:
            for store in ([Zraft()] if "zraft" in stores else []) + others(against):
                store.has_auth = name == "credentials"
                subjects.append(store)
        yield from (Setup(store, name == "own-keys", [name]) for store in subjects)
    for own_keys in (False, True):
        if "etcd" in stores and (names := [name for name in fleets if (name == "own-keys") == own_keys]):
            yield Setup(Etcd(), own_keys, names)


@click.command(cls=Benchmark, help=__doc__, context_settings={"show_default": True})
@rounds_option
@click.option("--seconds", type=Number(0.1), default=5.0, help="Duration of one measurement.")
@click.option(
    "--ramp-up", type=Number(0), default=round(TTL / 3, 1), help="Seconds for the start, times 6 with credentials."
)
@list_option("--clients", click.IntRange(1), (1000,))
@subset_option("--fleets", "shared-key", "own-keys", "credentials", "gateway")
@subset_option("--stores", "zraft", "etcd")
@against_option
def main(
    rounds: int,
    seconds: float,
    ramp_up: float,
    clients: list[int],
    fleets: list[str],
    stores: list[str],
    against: Path | None,
) -> None:
    results = Results(("fleet", "clients", "store"), COLUMNS, baselines(against))
    for store, own_keys, names in interleaved(list(setups(fleets, stores, against)), rounds):
        for count in clients:
            with running(store), idling(store, count, own_keys, ramp_up) as fleet:
                time.sleep(max(SETTLE_SECONDS, TTL / 3 - ramp_up))
                sample = {**cost(store, fleet, seconds), "lost": finish(fleet)}
            for name in names:
                results.add((name, f"{count:,}", Zraft.name if store.name == "gateway" else store.name), sample)
    click.echo(results.table())


if __name__ == "__main__":
    main()
