"""A cluster of real nodes on this machine, into which faults can be injected."""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from zraft.auth.directory import ADMIN, create, key_path
from zraft.client.survey import who_knows_best
from zraft.client.sync import Client
from zraft.errors import InvalidRequest, OutcomeUnknown, ZraftError
from zraft.faults import inject
from zraft.faults import topology as links
from zraft.faults.topology import Edges
from zraft.local.node import Node
from zraft.local.ports import HOST, PortReservation

START_SECONDS = 15.0
"""This is long because other programs may keep the machine busy."""
POLL_SECONDS = 0.02
FAULT_SECONDS = 2.0
"""How long a node may take to confirm a fault."""

Found = TypeVar("Found")


class NotInTime(ZraftError, AssertionError):
    """A condition did not become true in time. `str()` says which, after how long, and what was seen last."""


def eventually(what: str, condition: Callable[[], Found | None], seconds: float = START_SECONDS) -> Found:
    """Return the first true value of `condition`, which is called repeatedly. Raises NotInTime."""
    deadline = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise NotInTime(f"not within {seconds:g} s: {what}; last: {value!r}")
        time.sleep(POLL_SECONDS)


class Cluster:
    """Nodes n1, n2.. on free ports of this machine. This is a context manager: at its end all their processes end.

    `folder`: for configurations, data and logs; it is created if missing. None: a temporary one, which is deleted at
    the end. `settings`: more keys for every node's configuration file, such as `heartbeat_ms=20`. `with_keys`: only
    those get in who have a key of the folder `keys` in `folder`; `key` is the file of one with the role admin.
    """

    def __init__(self, nodes: int = 3, folder: Path | None = None, *, with_keys: bool = False, **settings: Any) -> None:
        self._temporary = folder is None
        self.folder = Path(tempfile.mkdtemp(prefix="zraft-")) if folder is None else folder
        self.folder.mkdir(parents=True, exist_ok=True)
        self.key: Path | None = None
        if with_keys:
            settings["keys"] = str(self.folder / "keys")
            settings.setdefault("json_role", "write")
            create(self.folder / "keys")
            self.key = key_path(self.folder / "keys", ADMIN)
        self._ports = PortReservation()
        self._client: Client | None = None
        self._edges: Edges = {}
        self._settings = settings
        names = [f"n{number}" for number in range(1, nodes + 1)]
        members = {name: {"client": self._address(), "peer": self._address()} for name in names}
        self.nodes: dict[str, Node] = {}
        try:
            for name in names:
                config = {**self._own_part(name), "cluster": members, "chaos": True, **settings}
                self.nodes[name] = self.make_node(config)
        except BaseException:
            self.close()
            raise

    def _address(self) -> str:
        return f"tcp://{HOST}:{self._ports.take()}"

    def _own_part(self, name: str) -> dict[str, Any]:
        ports = {"json": self._address(), "http": self._address()}
        return {"node": name, "data_dir": str(self.folder / name), **ports}

    def make_node(self, config: dict[str, Any]) -> Node:
        """Return the object for one node."""
        return Node(self.folder, config)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of all nodes, for clients."""
        return [node.endpoint for node in self.nodes.values()]

    @property
    def running(self) -> list[Node]:
        """The nodes that have a process."""
        return [node for node in self.nodes.values() if node.is_running]

    def start(self) -> None:
        """Start every node, and wait until there is a leader. Raises NotInTime."""
        for node in self.nodes.values():
            node.start()
        self.leader()

    def close(self) -> None:
        """End all processes at once, without waiting for anything. Closing again does nothing."""
        for node in self.running:
            node.kill()
        if self._client is not None:
            self._client.close()
            self._client = None
        self._ports.close()
        if self._temporary:
            shutil.rmtree(self.folder, ignore_errors=True)

    def client(self, timeout: float = 5.0) -> Client:
        """Return a new client of this cluster. The caller has to close it."""
        return Client(self.endpoints, timeout, self.key or "")

    def start_joining(self, name: str) -> Node:
        """Start another node, which waits for `Client.add_member(name, node.peer, node.endpoint)`. Raises NotInTime."""
        if name in self.nodes:
            raise ZraftError(f"there is a node {name} already")
        own = {name: {"client": self._address(), "peer": self._address()}}
        node = self.make_node({**self._own_part(name), "cluster": own, "join": True, "chaos": True, **self._settings})
        self.nodes[name] = node
        if self._client is not None:
            self._client.close()  # the next client also knows this node
            self._client = None
        node.start()
        eventually(f"{name} waits to be added", lambda: self.statuses([node]).get(name, {}).get("role") == "joining")
        return node

    # --- processes

    def kill_node(self, name: str) -> None:
        """Kill the process of a node, with SIGKILL."""
        self.nodes[name].kill()

    def restart_node(self, name: str) -> None:
        """Start a node; if it runs, kill it first. Does not wait until it serves. Its faults of links and disk end."""
        node = self.nodes[name]
        if node.is_running:
            node.kill()
        node.start()

    def pause(self, name: str) -> None:
        """Stop the process of a node for a while, with SIGSTOP."""
        self.nodes[name].pause()

    def resume(self, name: str) -> None:
        """Let a paused process go on, with SIGCONT."""
        self.nodes[name].resume()

    # --- faults within nodes

    def kill_actor(self, name: str, actor: str, boundary: int = 0) -> None:
        """Kill one actor (`consensus`, `log_writer`..) of a node. The process goes on. `boundary`: how many mailbox,
        send and disk operations the actor passes before it dies; 0: it dies between two messages."""
        fault = {"op": "kill-actor", "actor": actor, "boundary": boundary}
        with suppress(OutcomeUnknown):  # the answer may have died with the actor
            self._own_client().inject_fault(self.nodes[name].endpoint, fault, timeout=FAULT_SECONDS)

    def stall_actor(self, name: str, actor: str, seconds: float) -> None:
        """Block the thread of one actor of a node for this long, and return at once. `heal` ends the stall early,
        except that of the frontend, which cannot receive the request."""
        self._inject(name, inject.stall_fault(actor, seconds))

    def partition(self, *groups: Iterable[str]) -> None:
        """Cut all links between nodes of different groups. Nodes in no group keep their links.

        Faults of links add up until `heal`. Clients still reach every node. A node that waits to be added, or was
        removed, has no links; a fault of all links only affects those that exist when it is injected.
        """
        self._add_links(links.partition(*groups))

    def isolate(self, name: str) -> None:
        """Cut all links between a node and the others."""
        self._add_links(links.partition([name], [other for other in self.nodes if other != name]))

    def one_way(self, sender: str, receiver: str) -> None:
        """Lose all frames from `sender` to `receiver`. Those in the other direction arrive."""
        self._add_links(links.one_way(sender, receiver))

    def delay(self, least_ms: int, most_ms: int) -> None:
        """Delay every frame between nodes by a random time, so that frames overtake each other."""
        self._add_links(links.delay(self.nodes, least_ms, most_ms))

    def drop(self, share: float) -> None:
        """Lose this share (0 to 1) of the frames between nodes."""
        self._add_links(links.drop(self.nodes, share))

    def slow_disk(self, name: str, least_ms: int, most_ms: int) -> None:
        """Make each write and sync of the node's log take this much longer."""
        self._add_disk(name, {"slow_ms": [least_ms, most_ms]})

    def full_disk(self, name: str) -> None:
        """Make all writes of the node's log fail, because there is no space."""
        self._add_disk(name, {"full": True})

    def fail_fsync(self, name: str) -> None:
        """Make the next fsync of the node's log fail. The node stops then, as it must."""
        self.nodes[name].ended_on_purpose = True
        self._add_disk(name, {"fail_sync": True})

    def heal(self) -> None:
        """Start or resume all nodes, and end link faults, disk faults and stalls. To wait until the cluster serves,
        use `wait_for_leader` or `wait_converged`. Raises ZraftError if a node does not answer."""
        self._edges = {}
        for node in self.nodes.values():
            if node.is_running:
                node.resume()
            else:
                node.start()
        for name in self.nodes:
            self._inject(name, {"op": "heal"}, START_SECONDS)

    def _add_links(self, edges: Edges) -> None:
        self._edges = links.combine([self._edges, edges])
        for name, node in self.nodes.items():
            if not node.is_running:
                continue
            rules = links.rules_of(self._edges, name)
            try:
                self._inject(name, {"op": "links", "rules": rules})
            except InvalidRequest:  # it has no links to nodes that wait to be added or were removed
                report = self.statuses([node]).get(name, {})
                members = [member["id"] for member in report.get("members", ())]
                rules = {peer: rule for peer, rule in rules.items() if peer in members}
                self._inject(name, {"op": "links", "rules": rules})

    def _add_disk(self, name: str, added: inject.Rule) -> None:
        active = inject.in_force(self.statuses([self.nodes[name]]).get(name, {}), "disk")
        self._inject(name, inject.disk_fault(inject.combine_disk(active, added)))

    def _inject(self, name: str, fault: Mapping[str, Any], seconds: float = FAULT_SECONDS) -> None:
        inject.send(self._own_client(), self.nodes[name].endpoint, fault, seconds)

    # --- status

    def _own_client(self) -> Client:
        if self._client is None:
            self._client = self.client()
        return self._client

    def statuses(self, nodes: Iterable[Node] | None = None) -> dict[str, dict[str, Any]]:
        """Return the statuses (see `Client.status`) of those of these nodes (None: all) that answer, by name."""
        wanted = {node.name for node in (self.nodes.values() if nodes is None else nodes)}
        reports = self._own_client().status()
        return {report["node"]: report for report in reports if not report.get("error") and report["node"] in wanted}

    def leader(self, seconds: float = START_SECONDS) -> Node:
        """Wait until a majority of the voters agrees on a leader, and return it. Raises NotInTime."""

        def agreed() -> Node | None:
            reports = self.statuses()
            for name, report in reports.items():
                if report["role"] != "leader":
                    continue
                voters = [member["id"] for member in report["members"] if member["role"] == "voter"]
                agreeing = [voter for voter in voters if reports.get(voter, {}).get("leader") == name]
                if 2 * len(agreeing) > len(voters):
                    return self.nodes[name]
            return None

        return eventually("a majority follows one leader", agreed, seconds)

    def wait_for_leader(self, seconds: float = START_SECONDS) -> str:
        """Wait until a majority of the voters agrees on a leader, and return its name. Raises NotInTime."""
        return self.leader(seconds).name

    def followers(self) -> list[Node]:
        """Return the nodes that run and do not lead. Raises NotInTime if there is no leader."""
        leader = self.leader()
        return [node for node in self.running if node is not leader]

    def wait_following(self, node: Node, seconds: float = START_SECONDS) -> None:
        """Wait until a node that was restarted follows a leader. Raises NotInTime."""

        def follows() -> bool:
            report = self.statuses([node]).get(node.name, {})
            return report.get("role") == "follower" and report["leader"] is not None

        eventually(f"{node.name} follows a leader", follows, seconds)

    def wait_converged(self, seconds: float = START_SECONDS) -> dict[str, dict[str, Any]]:
        """Wait until all members have applied the whole log, and return their statuses. Nothing may write meanwhile.
        Raises NotInTime, and AssertionError if their states differ."""

        def converged() -> dict[str, dict[str, Any]] | None:
            all_reports = self.statuses()
            best = who_knows_best(list(all_reports.values()))
            members = {member["id"] for member in best["members"]} if best else set()
            reports = {name: report for name, report in all_reports.items() if name in members}
            if not best or len(reports) < len(members):
                return None
            ends = {(report.get("last_applied"), report.get("last_index")) for report in reports.values()}
            if len(ends) > 1 or any(applied != last for applied, last in ends):
                return None
            return reports

        reports = eventually("all members have applied the same", converged, seconds)
        hashes = {name: report["state_hash"] for name, report in reports.items()}
        if len(set(hashes.values())) > 1:
            raise AssertionError(f"at one last_applied, the states differ: {hashes}")
        return reports

    def complaints(self) -> list[str]:
        """Return signs of bugs, one a line: nodes that ended unexpectedly, and errors and tracebacks in their logs."""
        return [line for node in self.nodes.values() for line in node.complaints()]

    def logs(self) -> str:
        """Return the last lines of all logs."""
        parts = []
        for node in self.nodes.values():
            lines = node.log().splitlines()[-80:]
            parts.append("\n".join([f"--- log of {node.name} ({node.log_path})", *lines]))
        return "\n".join(parts)
