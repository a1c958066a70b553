"""A `cluster_harness` cluster that records a transcript of all events.

As in the harness, nothing happens by itself. To keep the text simple, election timeouts are set by the script, a
message is shown once (when it is sent, or lost), and heartbeats are shown only if the script asks for them.
"""

from collections.abc import Callable, Iterable
from random import Random
from typing import Any

from tests.simulation.scenario_format import (
    HEARTBEATS,
    format_entries,
    format_message,
    format_packet,
    format_write,
    is_shown,
)
from tests.unit.raft.cluster_harness import Cluster, ModelDisk, Node, Packet
from tests.unit.raft.model_disk import LogRead
from zraft.raft import Output, Raft, Settings, Write

TIMEOUT_MS = 300  # the election timeout of nodes for which the script sets none


class Timeouts(Random):
    """Returns the timeouts of the script. The core uses `random` only for election timeouts."""

    timeout_ms = TIMEOUT_MS

    def random(self) -> float:
        least, most = Settings().election_timeout_ms
        return (self.timeout_ms - least + 0.5) / (most - least + 1)


class Scene(Cluster):
    """A cluster that records its events in `lines`.

    `held` has the messages held back by the script, and `lost_kinds` the (sender, receiver, types) to drop.
    """

    def __init__(self, size: int, check: bool = True) -> None:
        self.lines: list[str] = []
        self.quiet = True
        self.heartbeats = False
        self.settling = False
        self.held: list[Packet] = []
        self.lost_kinds: list[tuple[str, str, tuple[type, ...]]] = []
        self._commit: dict[str, tuple[Raft, int]] = {}
        super().__init__(size, check=check)
        self.drop = self.is_lost
        for name, node in self.nodes.items():
            node.rng = Timeouts(name)
            node.begin()
            self.tick(node)

    def join(self, name: str, store_id: int) -> Node:
        node = self.nodes[name] = Node(name, [], Timeouts(name))
        node.store_id = store_id
        node.begin()
        self.tick(node)
        return node

    def record(self, line: str) -> None:
        if not self.quiet:
            self.lines.append(line)

    # --- one node

    def input(self, node: Node, *inputs: Callable[[Raft], Any]) -> Any:
        was_running = node.running
        result = super().input(node, *inputs)
        if was_running and not node.running:
            self.record(f"{node.id}: stops: {node.stop_reason.removeprefix(f'{node.id}: ')}")
        return result

    def carry_out(self, node: Node, output: Output) -> None:
        for note in output.notes:
            if not note.startswith("members as of entry 1:"):  # these are the nodes named by the script
                self.record(f"{node.id}: {note}")
        self.record_commit(node)
        for read_index, _, contexts in output.reads_ready:
            self.record(f"{node.id}: confirms read {', '.join(contexts)} at index {read_index}")
        if output.reads_rejected:
            self.record(f"{node.id}: refuses read {', '.join(output.reads_rejected)}")
        if output.write and is_shown(output.write) and (node.disk.stalled or not self.settling):
            self.record(f"{node.id}: to disk: {format_write(output.write)}")
        super().carry_out(node, output)

    def record_commit(self, node: Node) -> None:
        raft, commit = self._commit.get(node.id, (node.raft, 0))
        if raft is not node.raft:
            commit = 0
        if node.raft.commit_index > commit:
            self.record(f"{node.id}: commits up to {node.raft.commit_index}")
        self._commit[node.id] = (node.raft, node.raft.commit_index)

    def send(self, node: Node, messages: Iterable[tuple[str, Any]]) -> None:
        for peer, message in messages:
            packet = Packet(node.id, peer, message)
            in_flight = len(self.network)
            super().send(node, [(peer, message)])
            if not self.nodes[peer].running:
                del self.network[in_flight:]
            lost = len(self.network) == in_flight
            if self.heartbeats or type(message) not in HEARTBEATS:
                self.record(format_packet(packet) + ("  (lost)" if lost else ""))

    def is_lost(self, packet: Packet) -> bool:
        return any(
            packet.sender == sender and packet.receiver == receiver and isinstance(packet.message, kinds)
            for sender, receiver, kinds in self.lost_kinds
        )

    def deliver(self, *packets: Packet) -> None:
        if not self.settling:
            for packet in packets:
                gone = (packet.sender, packet.receiver) in self.cut or not self.nodes[packet.receiver].running
                end = "  (lost)" if gone else ""
                self.record(f"{packet.receiver} <- {packet.sender}  {format_message(packet.message)}{end}")
        super().deliver(*packets)

    def complete(self, node: Node, count: int | None = None) -> None:
        for item in list(node.disk.queue)[:count]:
            if is_shown(item):
                done = "durable:" if isinstance(item, Write) else "has" if isinstance(item, LogRead) else "done:"
                self.record(f"{node.id}: {done} {format_write(item)}")
            super().complete(node, 1)

    def store(self, node: Node, count: int | None = None) -> None:
        for _ in range(len(node.disk.files) if count is None else count):
            before = node.disk.saved().index
            super().store(node, 1)
            if node.disk.saved().index > before:
                self.record(f"{node.id}: has the snapshot of {'{}/{}'.format(*node.disk.saved()[:2])}")

    def load(self, node: Node) -> None:
        super().load(node)
        self.record(f"{node.id}: loads the snapshot of {'{}/{}'.format(*node.disk.saved()[:2])}")

    def apply(self, node: Node) -> None:
        self.record(f"{node.id}: applies {format_entries(*node.applying[0])}")
        super().apply(node)

    def wipe(self, node: Node) -> None:
        """Replace the node's disk by an empty one while it is down."""
        node.disk = ModelDisk()
        if self.invariants:
            self.invariants.wiped = node.id

    # --- the whole cluster

    def settle(self, *names: str) -> None:
        """Let these nodes (default: all) receive, write and apply in turn, until there is nothing left to do."""
        chosen = names or tuple(self.nodes)
        self.settling = True
        try:
            for _ in range(1_000):
                busy = [name for name in chosen if self.run_once(self.nodes[name], chosen)]
                if not busy:
                    return
            raise AssertionError("the cluster does not come to rest")
        finally:
            self.settling = False

    def run_once(self, node: Node, senders: tuple[str, ...]) -> bool:
        """Let a node receive, write and apply. Return whether there was anything to do."""
        packets = [packet for packet in self.network if packet.receiver == node.id and packet.sender in senders]
        if packets:
            self.deliver(*packets)
        writes = node.running and bool(node.disk.queue) and not node.disk.stalled
        if writes:
            self.complete(node)
        files = node.running and bool(node.disk.files) and not node.disk.stalled
        if files:
            self.store(node)
        return self.finish(node) or writes or files or bool(packets)

    def finish(self, node: Node) -> bool:
        """Deliver disk results to consensus and run the state machine. Return whether there was any work."""
        if node.running and node.must_load:
            self.load(node)
        busy = bool(node.done or node.snapshot_reports or node.applier_reports)
        self.notify(node)
        while node.running and node.applying:
            busy = True
            self.apply(node)
        return busy

    def advance(self, duration_ms: int, names: tuple[str, ...]) -> None:
        """Let time pass in steps of 10 ms, in which these nodes (default: all) run. The others are paused."""
        for passed_ms in range(10, duration_ms + 10, 10):
            self.now_ms += 10
            said = len(self.lines)
            self.tick(*[self.nodes[name] for name in names])
            self.settle(*names)
            if len(self.lines) > said:
                self.lines.insert(said, f"[after {passed_ms} ms]")
