"""etcd: three members with default settings (fsync on). The load comes from a client in Go, loadgen/etcd.go."""

import json
import os
import urllib.request
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from machine import data_directory
from workload import VALUE_BYTES, Cell, Loaded, run_generator

from peers import HERE, Peer, build, eventually, free_ports, metric, need

GOPATH = os.environ.get("GOPATH", "/usr/share/gocode")  # where Debian puts Go libraries


class Etcd(Peer):
    """The client has one connection, to the leader. A benchmark with its own clients needs no generator, nor Go."""

    name = "etcd"
    election_timeout_ms = (1000, 2000)  # etcd randomizes between its setting and twice that
    heartbeat_ms = 100

    def __init__(self, has_generator: bool = True) -> None:
        super().__init__()
        self.client_options: dict[str, object] = {}
        self._etcd = need("etcd", "etcd-server")
        if has_generator:
            self._loader = _build_generator()

    def launch(self) -> None:
        ports = free_ports(2 * self.size)
        self._clients = [f"http://127.0.0.1:{port}" for port in ports[: self.size]]
        peers = [f"http://127.0.0.1:{self.advertised_peer_port(port)}" for port in ports[self.size :]]
        names = [f"e{number + 1}" for number in range(self.size)]
        members = ",".join(f"{name}={peer}" for name, peer in zip(names, peers, strict=True))
        self._commands = {}
        for name, client, peer, port in zip(names, self._clients, peers, ports[self.size :], strict=True):
            options = {
                "name": name,
                "data-dir": self.directory / name,
                "listen-client-urls": client,
                "advertise-client-urls": client,
                "listen-peer-urls": f"http://127.0.0.1:{port}",
                "initial-advertise-peer-urls": peer,
                "initial-cluster": members,
                "initial-cluster-state": "new",
                "election-timeout": self.election_timeout_ms[0],
                "heartbeat-interval": self.heartbeat_ms,
                "log-level": "error",
                "logger": "zap",
            }
            self._commands[name] = [self._etcd, *(f"--{key}={value}" for key, value in options.items())]
        self.relaunch()
        self.leader = eventually("etcd has a leader", self._find_leader)

    @property
    def endpoints(self) -> list[str]:
        return self._clients

    def advertised_peer_port(self, port: int) -> int:
        """Return the port at which the other members reach this one. A subclass can put a relay in between."""
        return port

    def relaunch(self) -> None:
        """Start the members on their data directories, without waiting for them."""
        for name, command in self._commands.items():
            self.spawn(command, name)

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        self.processes = []

    def stop(self) -> None:
        self.kill()  # after SIGTERM, the leader would wait seconds for a successor
        super().stop()

    def leader_pid(self) -> int:
        self.leader = eventually("etcd has a leader", self._find_leader)
        return self.processes[self._clients.index(self.leader)].pid

    def log_syncs(self) -> float:
        return sum(metric(client, "etcd_disk_wal_fsync_duration_seconds_count") for client in self._clients)

    def writer(self, timeout_seconds: float) -> Callable[[], object]:
        """Return a function that writes one key through a follower."""
        fields = {"key": b64encode(b"probe").decode()}
        return lambda: _post(self._clients[self._clients.index(self.leader) - 1], "kv/put", fields, timeout_seconds)

    def has(self, key: bytes) -> bool:
        """Return whether any member finds the key with a linearizable read."""
        for client in self._clients:
            with suppress(OSError):  # a member that is still starting must not delay the result
                return "kvs" in _post(client, "kv/range", {"key": b64encode(key).decode()}, 0.1)
        return False

    def _find_leader(self) -> str | None:
        """Return the leader's client address, once all members follow it."""
        reports = [_post(client, "maintenance/status", {}, 2) for client in self._clients]
        leaders = {report.get("leader") for report in reports}
        if len(leaders) != 1 or None in leaders:
            return None
        (leader,) = leaders
        own = {report["header"]["member_id"]: client for report, client in zip(reports, self._clients, strict=True)}
        return own.get(leader)

    def call(self, method: str, **fields: str) -> dict[str, Any]:
        """Call a method of the JSON API on the leader."""
        return _post(self.leader, method, fields, 30)

    def generator(self, is_spread: bool = False, **options: object) -> list[str]:
        """Return the load generator's command line. Its connections go to the leader, or to all members in turn."""
        addresses = (each.partition("://")[2] for each in (self.endpoints if is_spread else [self.leader]))
        options.update(self.client_options, endpoint=",".join(addresses))
        return [str(self._loader), *(f"-{name}={value}" for name, value in options.items())]

    def run(self, operation: str, cell: Cell, is_spread: bool = False, **options: object) -> Loaded:
        command = self.generator(
            is_spread,
            op=operation,
            inflight=cell.in_flight,
            warmup=cell.warm_up_seconds,
            duration=cell.duration_seconds,
            keys=self.keys,
            value=VALUE_BYTES,
            **options,
        )
        return run_generator(command, cell)


def _build_generator() -> Path:
    sources = sorted(HERE.glob("loadgen/etcd*.go"))
    newest = max(sources, key=os.path.getmtime)
    target = data_directory() / "zraft-benchmarks-etcd-load"
    go = need("go", "golang-go golang-etcd-server-dev")
    # Debian's packages of Go libraries need a GOPATH.
    return build([go, "build", "-o", target, *sources], newest, target, GO111MODULE="off", GOPATH=GOPATH)


def _post(address: str, method: str, fields: dict[str, str], timeout_seconds: float) -> dict[str, Any]:
    request = urllib.request.Request(f"{address}/v3/{method}", json.dumps(fields).encode())
    with urllib.request.urlopen(request, timeout=timeout_seconds) as response:
        document: dict[str, Any] = json.load(response)
        return document
