"""Puts one node together: sockets, threads, actors, supervisor. Only this module knows all of them."""

from __future__ import annotations

import gc
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any, Generic, TypeVar

import zmq

from zraft import __version__
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.actors.assembly import Classes, Parts, actor_specs
from zraft.auth.node import NodeKeys, SocketKeys
from zraft.bus.actor import ActorSpec
from zraft.bus.mailbox import Outbox
from zraft.bus.ports import CLIENT_BACKLOG, CLIENT_HWM, ClusterPort, PeerPort, RouterPort
from zraft.bus.supervisor import Supervisor
from zraft.bus.tcp_port import TcpPort
from zraft.bus.thread import Host
from zraft.bus.watchdog import MIN_STALL_MS
from zraft.bus.zap_port import ZapPort
from zraft.config import Config
from zraft.errors import ZraftError
from zraft.linux.allocator import release_large_blocks
from zraft.linux.open_files import OWN_FILES, raise_limit, share_out
from zraft.linux.service_manager import find_notifier
from zraft.linux.time_slices import short_time_slices
from zraft.messages import HostDied, StartActor, StopRequest
from zraft.net.addresses import EVERYWHERE, is_loopback, split_endpoint
from zraft.net.listening import wait_for_addresses
from zraft.node.devices import Devices
from zraft.node.logs import begin_log
from zraft.offline import settle
from zraft.raft import Address, Membership, Settings
from zraft.storage import Disk, SnapshotStore, WriteAheadLog
from zraft.storage.kill_points import KillPointDisk

JOIN_SECONDS = 1.0
SLOW_START_SECONDS = 1.0
SWITCH_INTERVAL_SECONDS = 0.0001
"""Every socket call releases the GIL, and while the applier computes, getting it back takes this long."""

Store = TypeVar("Store", bound=WriteAheadLog | SnapshotStore)

log = logging.getLogger(__name__)


class Progress:
    """Logs the progress of a slow start, about once a second. `step` tells the watchdog of it."""

    def __init__(self, what: str, step: Callable[[], None]) -> None:
        self._step = step
        self._what = what
        self._say_at = time.monotonic() + SLOW_START_SECONDS

    def __call__(self, done: int, total: int) -> None:
        self._step()
        if time.monotonic() >= self._say_at:
            self._say_at += SLOW_START_SECONDS
            log.info("%s: %d of %d", self._what, done, total)


class Opener(Generic[Store]):
    """Opens the log or the snapshots for each incarnation of the actor that owns them, after closing them for the one
    before. `open_on`: does so on a disk."""

    def __init__(self, open_on: Callable[[Disk, Callable[[], None]], Store], disk: Disk) -> None:
        self._open_on = open_on
        self._disk = disk
        self._store: Store | None = None

    def __call__(self, step: Callable[[], None]) -> Store:
        """`step`: called before each operation that changes the disk. Raises StorageError."""
        if self._store is not None:
            self._store.close()
        self._store = self._open_on(KillPointDisk(self._disk, step), step)
        return self._store


def open_log(config: Config, disk: Disk, step: Callable[[], None]) -> WriteAheadLog:
    new_store_id = SystemRandom().randrange(1, 1 << 63)
    progress = Progress("reads the log, segment", step)
    return WriteAheadLog.open(disk, str(config.data_dir), config.node, new_store_id=new_store_id, on_progress=progress)


def open_snapshots(config: Config, disk: Disk, step: Callable[[], None]) -> SnapshotStore:
    return SnapshotStore.open(disk, str(config.data_dir), Progress("reads a snapshot, byte", step))


def classes_of(config: Config) -> Classes:
    """Return the usual classes of actors; with `profile` in the config, those that record when each write passes."""
    if not config.profile:
        return Classes()
    # Imported here, so that other nodes do not load this code.
    from zraft.profiling.actors import ProfiledApplier, ProfiledConsensus, ProfiledFrontend
    from zraft.profiling.stages import Stages, Stopwatch

    stopwatch = partial(Stopwatch, config.profile, lambda: time.monotonic_ns() // 1000)
    return Classes(
        partial(ProfiledFrontend, Stages(), stopwatch()),
        partial(ProfiledConsensus, stopwatch()),
        partial(ProfiledApplier, stopwatch()),
    )


def _read_keys(config: Config) -> NodeKeys | None:
    """Return the keys of this node; None: it has none. Raises ConfigError."""
    if config.auth_dir is None:
        return None
    keys = NodeKeys(config.auth_dir)
    if not (is_loopback(config.bind_client) and is_loopback(config.bind_peer)):
        keys.warn_of_others()
    return keys


def short_name(actors: Sequence[str]) -> str:
    """Return the name that top, perf and zraft-bench show for the thread of these actors (15 characters on Linux)."""
    return (actors[0] if len(actors) == 1 else f"{actors[0]}+{len(actors) - 1}")[:15]


def _name_this_thread(name: str) -> None:
    with suppress(OSError):  # not on Linux
        Path(f"/proc/self/task/{threading.get_native_id()}/comm").write_text(name)


def _reachable(address: str) -> str:
    """Return the address at which others reach what listens here, or "" if that does not follow from `address`."""
    return "" if split_endpoint(address)[0] in EVERYWHERE else address


class Node:
    """One node. `run` blocks until it ends; `stop` may be called from a signal handler.

    The constructor raises PortInUse.
    """

    def __init__(self, config: Config) -> None:
        self.config = config
        self.context: zmq.Context[Any] = zmq.Context()
        self.context.set(zmq.MAX_SOCKETS, 4096)
        with short_time_slices():
            self.context.socket(zmq.PUSH).close()  # the first socket starts libzmq's thread
        try:
            specs = self._specs()
        except ZraftError:
            self.context.destroy(linger=0)
            raise
        groups = [[name for name in group if name in specs] for group in config.threads]
        self.hosts = [
            Host(self.context, config.node, "thread of " + ", ".join(group), [specs[name] for name in group])
            for group in groups
            if group
        ]
        self.threads: dict[str, threading.Thread] = {}
        self.actors = list(specs)
        spec = ActorSpec("supervisor", self._make_supervisor)
        self.main = Host(self.context, config.node, "main", [spec])
        # A signal handler may interrupt the main host in the middle of a send, so it has its own socket.
        self._signal_outbox = Outbox(self.context, config.node)
        self._signal_outbox.connect("supervisor")
        self.supervisor: Supervisor | None = None
        self.stop_reason = ""

    # --- making the actors

    def _specs(self) -> dict[str, ActorSpec]:
        """Bind the ports, and return how each actor is made."""
        config, context = self.config, self.context
        members = {node: Address(at.client, at.peer) for node, at in config.cluster.items()}
        own = members.get(config.node) or Address(*(_reachable(at) for at in (config.bind_client, config.bind_peer)))
        files = raise_limit()
        if files < OWN_FILES:
            why = f"it may open {files} files, and needs {OWN_FILES}"
            raise ZraftError(f"{why}: raise the limit (ulimit -n, or LimitNOFILE of systemd)")
        most = share_out(files)
        keys = _read_keys(config)
        zap = None if keys is None else ZapPort(context)
        protection = SocketKeys() if keys is None else keys.for_sockets()
        clients = RouterPort(
            context, config.bind_client, "client", CLIENT_HWM, CLIENT_BACKLOG, most.clients, protection.clients
        )
        peers = PeerPort(context, config.bind_peer, protection.peers, protection.connecting, most.peers)
        self.listens_on = {"clients": clients.endpoints, "peers": peers.endpoints}
        devices = Devices(context, config, peers)
        self.faults = devices.faults
        parts = Parts(
            node=config.node,
            own=own,
            founding=Membership(0, {} if config.join else members),
            addresses=members,
            settings=Settings(config.election_timeout_ms, config.heartbeat_ms, config.snapshot_keep),
            snapshot_policy=SnapshotPolicy(config.snapshot_entries, config.snapshot_bytes, config.snapshot_keep),
            history_bytes=config.history_bytes,
            open_log=Opener(partial(open_log, config), devices.log_disk),
            open_snapshots=Opener(partial(open_snapshots, config), devices.snapshot_disk),
            peers=devices.peer_port,
            clients=clients,
            unix_us=lambda: time.time_ns() // 1000,
            notify=find_notifier(),
            keys=keys,
            zap=zap,
            parse_fault=devices.parse_fault,
            facts={"version": __version__, "pid": os.getpid(), "threads": config.threads},
            classes=classes_of(config)._replace(transport=devices.transport),
        )
        if config.json:
            json = TcpPort(config.json, "json", connections=most.tcp)
            self.listens_on["JSON lines"] = json.endpoints
            others = [at.client for node, at in members.items() if node != config.node]
            parts = parts._replace(
                json={"json": json, "cluster": ClusterPort(context, protection.connecting)},
                json_endpoints=[endpoint for endpoint in (own.client, *others) if endpoint],
                json_may_write=config.json_may_write,
            )
        if config.http:
            http = TcpPort(config.http, "http", newest_first=True, connections=most.tcp)
            self.listens_on["HTTP"] = http.endpoints
            parts = parts._replace(http={"http": http})
        return {spec.name: spec for spec in actor_specs(parts)}

    def _make_supervisor(self, context: Any) -> Supervisor:
        host_of = {name: host.name for host in self.hosts for name in host.slots}
        stall_ms = max(MIN_STALL_MS, 10 * self.config.election_timeout_ms[1])
        self.supervisor = Supervisor(context, self.actors, host_of, self.start_thread, self.faults, stall_ms)
        return self.supervisor

    # --- threads

    def start_thread(self, name: str) -> None:
        host = next(host for host in self.hosts if host.name == name)
        thread = threading.Thread(target=self._run_host, args=(host,), name=name, daemon=True)
        self.threads[name] = thread
        thread.start()

    def _run_host(self, host: Host) -> None:
        _name_this_thread(short_name(list(host.slots)))
        try:
            host.run()
        except BaseException as error:  # a bug in the host; its sockets are intact
            log.exception("thread %s", host.name)
            host.tell_supervisor(HostDied(host.name, f"{type(error).__name__}: {error}"))

    # --- running and stopping

    def run(self) -> int:
        """Run until the node is stopped. Return the exit status: 0 after a request to stop, else 1 (see
        `stop_reason`)."""
        for host in self.hosts:
            self.start_thread(host.name)
        self.main.outbox.send("main", ("main", 1, 1, StartActor("supervisor", 1, {})))
        self.main.run()
        threads = self.threads.values()
        for thread in threads:
            thread.join(JOIN_SECONDS)
        if not any(thread.is_alive() for thread in threads):
            for host in (*self.hosts, self.main):
                host.close()
            self.context.destroy(linger=0)
        if self.supervisor is None or self.supervisor.exit_status is None:
            self.stop_reason = "the supervisor died; this is a bug, its traceback is in the log"
            return 1
        self.stop_reason = self.supervisor.exit_reason
        return self.supervisor.exit_status

    def stop(self, reason: str) -> None:
        """Ask the node to stop cleanly. Call this only in the main thread."""
        if not self.main.stopped:
            self._signal_outbox.send("supervisor", ("program", 1, 1, StopRequest(reason)))


def run(config: Config, log_level: str = "info") -> int:
    """Run a node in the foreground until SIGTERM or SIGINT. Return the exit status.

    Raises ZraftError, with a message of one line, for what a user can mend: a port or data directory in use, a damaged
    log.
    """
    begin_log(config.node, log_level, config.log == "json")
    sys.setswitchinterval(SWITCH_INTERVAL_SECONDS)
    release_large_blocks()
    try:
        settle(config.data_dir)
        if os.path.exists(config.data_dir / "meta"):  # its addresses were right before: do not give up
            wait_for_addresses(filter(None, (config.bind_client, config.bind_peer, config.json, config.http)))
        node = Node(config)
    except ZraftError as error:
        log.warning("does not start: %s", error)  # the program prints the same, but without the time
        raise
    # A full garbage collection visits every entry and key in memory while all threads wait: 150 ms for 100,000 objects
    # on a busy machine, which is longer than a heartbeat. Objects here are freed by reference counting; cycles are rare
    # and young.
    gc.freeze()
    gc.set_threshold(10_000, 10, 1_000_000_000)

    def on_signal(number: int, frame: Any) -> None:
        node.stop(signal.Signals(number).name)

    signal.signal(signal.SIGTERM, on_signal)
    signal.signal(signal.SIGINT, on_signal)
    places = [f"{what} at {' and '.join(endpoints)}" for what, endpoints in node.listens_on.items()]
    log.info("zraft %s: %s", __version__, ", ".join(places))
    for warning in config.warnings:
        log.warning("%s", warning)
    status = node.run()
    if status:
        raise ZraftError(f"{config.node} stopped: {node.stop_reason}")
    return status
