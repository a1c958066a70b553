"""Clusters with so little capacity that a load generator on the same machine can exceed it."""

import asyncio
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from typing import Any

from peers import free_ports
from peers.etcd import Etcd
from peers.zraft import Zraft

from zraft.local.node import Node
from zraft.testing import Cluster

RUN_SECONDS, PAUSE_SECONDS = 0.002, 0.038


@contextmanager
def _in_background(function: Callable[..., object], *arguments: object) -> Iterator[None]:
    process = multiprocessing.get_context("spawn").Process(target=function, args=arguments, daemon=True)
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()


def _pause_forever(pids: Sequence[int]) -> None:
    while True:
        for number, seconds in (signal.SIGSTOP, PAUSE_SECONDS), (signal.SIGCONT, RUN_SECONDS):
            for pid in pids:
                os.kill(pid, number)
            time.sleep(seconds)


@contextmanager
def mostly_paused(pids: Sequence[int]) -> Iterator[None]:
    """Let these processes run for only 2 of every 40 ms."""
    try:
        with _in_background(_pause_forever, pids):
            yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def _relay_forever(port: int, backend_port: int, bytes_per_second: float) -> None:
    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        free_at = 0.0
        with suppress(OSError):
            while data := await reader.read(int(bytes_per_second / 100)):
                writer.write(data)
                free_at = max(free_at, time.monotonic() - 0.02) + len(data) / bytes_per_second
                await asyncio.sleep(free_at - time.monotonic())
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            backend_reader, backend_writer = await asyncio.open_connection("127.0.0.1", backend_port)
            await asyncio.gather(copy(reader, backend_writer), copy(backend_reader, writer))
        writer.close()

    async def listen() -> None:
        await (await asyncio.start_server(serve, "127.0.0.1", port)).serve_forever()

    asyncio.run(listen())


def with_slow_links(name: str, bytes_per_second: float, cleanup: ExitStack) -> Zraft | Etcd:
    """Return a store, with etcd's default timeouts, whose connections between nodes each carry this many bytes."""

    @cache
    def relayed(backend_port: int) -> int:
        (port,) = free_ports(1)
        cleanup.enter_context(_in_background(_relay_forever, port, backend_port, bytes_per_second))
        return port

    class SlowEtcd(Etcd):
        def advertised_peer_port(self, port: int) -> int:
            return relayed(port)

    class SlowCluster(Cluster):
        def make_node(self, config: dict[str, Any]) -> Node:
            members = config["cluster"]
            advertised = {
                node: {**member, "peer": f"tcp://127.0.0.1:{relayed(int(member['peer'].rpartition(':')[2]))}"}
                for node, member in members.items()
            }
            return Node(self.folder, {**config, "cluster": advertised, "bind": members[config["node"]]})

    class SlowZraft(Zraft):
        cluster_class = SlowCluster
        election_timeout_ms, heartbeat_ms = Etcd.election_timeout_ms, Etcd.heartbeat_ms

    return SlowEtcd() if name == Etcd.name else SlowZraft()
