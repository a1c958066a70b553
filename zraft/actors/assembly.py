"""Which actors a node has, and how each is made.

A real node, the simulator and the unit tests differ only in the sockets, disks and settings that they pass in.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from zraft.actors.applier.actor import Applier
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.actors.authenticator import Authenticator
from zraft.actors.consensus.actor import Consensus
from zraft.actors.election_timer import ElectionTimer
from zraft.actors.frontend.actor import Frontend
from zraft.actors.json_gateway import JsonGateway
from zraft.actors.log_writer import LogWriter
from zraft.actors.monitor.actor import Monitor
from zraft.actors.snapshot_writer import SnapshotWriter
from zraft.actors.transport import Transport
from zraft.bus.actor import ActorSpec, Context
from zraft.messages import FaultRequest
from zraft.raft import Address, Membership, Settings
from zraft.status import ProcessStatus
from zraft.storage import SnapshotStore, WriteAheadLog

if TYPE_CHECKING:  # what runs these actors without sockets does not load ZeroMQ
    from zraft.auth.node import NodeKeys

Boundary = Callable[[], None]


class Classes(NamedTuple):
    """The classes of the actors that a config can replace: by ones with injected faults, or with time stamps."""

    frontend: Callable[..., Frontend] = Frontend
    consensus: Callable[..., Consensus] = Consensus
    applier: Callable[..., Applier] = Applier
    transport: Callable[..., Transport] = Transport


class Parts(NamedTuple):
    """What a node is made of."""

    node: str
    """Its id."""
    own: Address
    """The addresses at which others reach it."""
    founding: Membership
    """The members, if its log names none."""
    addresses: Mapping[str, Address]
    """Addresses that go before those in the log, where there are proxies."""
    settings: Settings
    snapshot_policy: SnapshotPolicy
    open_log: Callable[[Boundary], WriteAheadLog]
    """Called by each incarnation of the log's owner, with a function to call around every disk operation."""
    open_snapshots: Callable[[Boundary], SnapshotStore]
    """Likewise, for the snapshots."""
    peers: Any
    """The port towards the other nodes."""
    clients: Any
    """The port towards the clients."""
    unix_us: Callable[[], int]
    """Reads the wall clock, in microseconds since 1970."""
    json: Mapping[str, Any] | None = None
    """The ports of the JSON lines gateway; None: the node has none."""
    json_endpoints: list[str] = []
    """Where that gateway reaches the cluster."""
    json_may_write: bool = True
    """Whether it takes `set`."""
    http: Mapping[str, Any] | None = None
    """The port for health checks and metrics; None: the node has none."""
    notify: Callable[[str], None] | None = None
    """Tells the service manager how the node is; None: there is none."""
    parse_fault: Callable[[bytes], FaultRequest] | None = None
    """Reads a request to inject a fault; None: the node accepts none."""
    facts: ProcessStatus = {}
    """What the node's status says besides what the actors know."""
    classes: Classes = Classes()
    history_bytes: int | None = None
    """How much memory the latest changes may take; None: 32 MiB."""
    keys: NodeKeys | None = None
    """The keys of the node and of its clients; None: it has none."""
    zap: Any = None
    """The port at which ZeroMQ asks who may connect."""


def _disk_step(context: Context) -> Boundary:
    """Return the function to call between disk operations. A slow disk is not a stalled one."""

    def step() -> None:
        context.report_progress()
        context.kill_point()

    return step


def actor_specs(parts: Parts) -> list[ActorSpec]:
    """Return the actors of a node, in the order in which they start."""
    node, classes = parts.node, parts.classes

    def make_consensus(context: Any) -> Consensus:
        return classes.consensus(context, node, parts.founding, parts.addresses, parts.settings, parts.unix_us)

    def make_frontend(context: Any) -> Frontend:
        return classes.frontend(context, node, names, parts.parse_fault, parts.facts, parts.keys is not None)

    specs = [
        ActorSpec("log_writer", lambda c: LogWriter(c, lambda: parts.open_log(_disk_step(c)))),
        ActorSpec("snapshot_writer", lambda c: SnapshotWriter(c, lambda: parts.open_snapshots(_disk_step(c)))),
        ActorSpec("applier", lambda c: classes.applier(c, parts.snapshot_policy, parts.history_bytes)),
        ActorSpec("election_timer", ElectionTimer),
        ActorSpec("transport", lambda c: classes.transport(c, node, parts.own), {"peers": parts.peers}),
        ActorSpec("consensus", make_consensus),
        ActorSpec("frontend", make_frontend, {"clients": parts.clients}),
    ]
    if parts.json is not None:
        specs.append(
            ActorSpec("json_gateway", lambda c: JsonGateway(c, parts.json_endpoints, parts.json_may_write), parts.json)
        )
    if parts.keys is not None:
        keys = parts.keys
        specs.append(ActorSpec("authenticator", lambda c: Authenticator(c, keys), {"zap": parts.zap}))
    if parts.http is not None or parts.notify is not None:
        facts: ProcessStatus = {"node": node, **parts.facts}
        others = [*(spec.name for spec in specs), "supervisor"]
        specs.append(ActorSpec("monitor", lambda c: Monitor(c, others, facts, parts.notify), parts.http or {}))
    names = [spec.name for spec in specs]
    return specs
