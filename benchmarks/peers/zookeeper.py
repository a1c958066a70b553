"""ZooKeeper: three servers with default settings (fsync on). The load comes from a client in C, loadgen/zookeeper.c.

A get is `sync` and then `get`, which is a little weaker than linearizable.
"""

from __future__ import annotations

import os
import re
import socket
from pathlib import Path

from machine import data_directory
from workload import VALUE_BYTES, Cell, Loaded, run_generator

from peers import HERE, NotInstalled, Peer, build, eventually, free_ports, need

JAR = Path(os.environ.get("ZOOKEEPER_JAR", "/usr/share/java/zookeeper.jar"))
SERVERS = 3


class ZooKeeper(Peer):
    """The client has one connection, to the leader."""

    name = "zookeeper"
    about = "3 servers, defaults; one client process in C with one connection to the leader; get is sync and get"

    def __init__(self) -> None:
        super().__init__()
        self._java = need("java", "default-jre-headless")
        if not JAR.exists():
            raise NotInstalled(f"{JAR} was not found (Debian: apt-get install zookeeper)")
        source = HERE / "loadgen" / "zookeeper.c"
        target = data_directory() / "zraft-benchmarks-zookeeper-load"
        gcc = need("gcc", "gcc libzookeeper-mt-dev")
        self._loader = build([gcc, "-O2", "-o", target, source, "-lzookeeper_mt"], source, target)

    def version(self) -> str:
        versions = [jar.stem for jar in JAR.parent.glob("zookeeper-[0-9]*.jar")]  # next to the unversioned JAR
        return versions[0] if versions else JAR.name

    def launch(self) -> None:
        ports = free_ports(3 * SERVERS)
        self._ports, peers, elections = ports[:SERVERS], ports[SERVERS : 2 * SERVERS], ports[2 * SERVERS :]
        members = "".join(
            f"server.{number}=127.0.0.1:{peer}:{election}\n"
            for number, (peer, election) in enumerate(zip(peers, elections, strict=True), 1)
        )
        for number, port in enumerate(self._ports, 1):
            directory = self.directory / f"z{number}"
            directory.mkdir()
            (directory / "myid").write_text(str(number))
            config = directory / "zoo.cfg"
            config.write_text(
                f"dataDir={directory}\nclientPort={port}\nclientPortAddress=127.0.0.1\ntickTime=2000\ninitLimit=10\n"
                f"syncLimit=5\nmaxClientCnxns=0\n4lw.commands.whitelist=srvr\n{members}"
            )
            command = [self._java, "-Xmx1g", "-Dzookeeper.admin.enableServer=false", "-cp", JAR]
            self.spawn([*command, "org.apache.zookeeper.server.quorum.QuorumPeerMain", config], f"z{number}")
        self._leader = eventually("zookeeper has a leader", self._find_leader)

    def _find_leader(self) -> int | None:
        """Return the leader's port, once the other servers follow it."""
        modes = [self._mode(port) for port in self._ports]
        if sorted(modes) != ["follower"] * (SERVERS - 1) + ["leader"]:
            return None
        return self._ports[modes.index("leader")]

    def _mode(self, port: int) -> str:
        with socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
            connection.sendall(b"srvr")
            with connection.makefile() as answer:
                found = re.search(r"^Mode: (\w+)", answer.read(), re.MULTILINE)
        return found.group(1) if found else ""

    def run(self, operation: str, cell: Cell) -> Loaded:
        numbers = (cell.in_flight, cell.warm_up_s, cell.duration_s, self.keys, VALUE_BYTES)
        return run_generator([self._loader, f"127.0.0.1:{self._leader}", operation, *map(str, numbers)], cell)
