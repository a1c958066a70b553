"""Counts the bus messages, frames, fsyncs and encodings that a batch costs in a three-node cluster.

The counts are exact and independent of the machine, so any difference is either intentional or a regression. Ticks,
heartbeats and progress reports are excluded because they do not occur per batch.
"""

import sys
from collections import Counter
from typing import Any

import pytest

from tests.unit.actors.simulated import NEVER_MS, OPTIONS, Scene, ScriptedClient
from zraft.client import requests
from zraft.client.core.reads import term_check
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Applied,
    Arm,
    CpuSample,
    Heartbeat,
    Inbound,
    MeasureVolume,
    Outbound,
    Probe,
    SaveCommit,
    Tick,
)
from zraft.protocol import codec
from zraft.protocol.wire import peers
from zraft.sim.checks.availability import raft_of
from zraft.sim.cluster import TinyStepApplier
from zraft.sim.disk import SimDisk
from zraft.sim.network import SimNetwork
from zraft.sim.peek import peek_bodies, peek_peer
from zraft.sim.slot import SimContext

SETTLE_MS = 2 * OPTIONS.heartbeat_ms
REPLICATION = (AppendEntries, AppendResponse)


class Costs:
    """Counts operations on all nodes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.counts: Counter[str] = Counter()
        self._patch = monkeypatch.setattr
        send, send_peer, send_client, sync = SimContext.send, SimNetwork.send_peer, SimNetwork.send_client, SimDisk.sync

        def count_message(context: SimContext, to: str, message: Any) -> None:
            if not is_background_traffic(message):
                self.counts[f"bus: {type(message).__name__}"] += 1
            send(context, to, message)

        def count_peer(network: SimNetwork, sender: str, receiver: str, frame: bytes, bulky: bool = False) -> bool:
            bodies = peek_bodies(frame)
            if is_replication(bodies):
                self.counts["frames between nodes"] += 1
            raft = raft_of(network.machines[sender])
            for message in map(peek_peer, bodies):
                if type(message) is Heartbeat and message.round != raft.leader.preferred_quorum.heartbeat_round:
                    self.counts["heartbeats for reads"] += 1
            return send_peer(network, sender, receiver, frame, bulky)

        def count_client(network: SimNetwork, sender: str, receiver: str, frame: bytes, is_response: bool) -> bool:
            self.counts["frames to clients" if is_response else "frames from clients"] += 1
            return send_client(network, sender, receiver, frame, is_response)

        def count_sync(disk: SimDisk, handle: int) -> None:
            self.counts["syncs"] += 1
            sync(disk, handle)

        self._patch(SimContext, "send", count_message)
        self._patch(SimNetwork, "send_peer", count_peer)
        self._patch(SimNetwork, "send_client", count_client)
        self._patch(SimDisk, "sync", count_sync)
        self._count_calls(peers, "pack_entries", "encodings of entries")
        self._count_calls(codec, "pack_command", "encodings of commands")
        self._count_calls(codec, "pack_batch", "encodings of commands")
        self._count_calls(codec, "encode_result", "encodings of results")

    def _count_calls(self, module: Any, name: str, label: str) -> None:
        """Count the calls of a function in every module that has imported it."""
        function = getattr(module, name)

        def counted(*arguments: Any) -> Any:
            self.counts[label] += 1
            return function(*arguments)

        for other in [each for each_name, each in sys.modules.items() if each_name.startswith("zraft.")]:
            if getattr(other, name, None) is function:
                self._patch(other, name, counted)

    def spent(self) -> dict[str, int]:
        """Return the counts and reset them."""
        spent = {name: count for name, count in self.counts.items() if count}
        self.counts.clear()
        return spent


def is_replication(bodies: tuple[bytes, ...]) -> bool:
    return any(isinstance(peek_peer(body), REPLICATION) for body in bodies)


def is_background_traffic(message: Any) -> bool:
    if isinstance(message, Outbound):
        return not is_replication(tuple(body for *_, body in message.messages))
    if isinstance(message, Inbound):
        return not any(is_replication(bodies) for *_, bodies in message.frames)
    return isinstance(message, Tick | CpuSample | MeasureVolume | Applied | Arm | Probe | SaveCommit)


class Client:
    """A blocking client for the simulated cluster."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self._asker = ScriptedClient(scene.cluster)

    def ask(self, wanted: list[requests.Request]) -> None:
        """Send requests concurrently, and wait until they complete and the cluster is idle."""
        answers = self._asker.answers = []
        self._asker.ask(*wanted)
        self.scene.run_until(lambda: len(answers) == len(wanted))
        assert [error for _, error in answers if error] == []
        self.scene.run_for(SETTLE_MS)  # until the followers have heard that it is committed


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> tuple[Client, Costs]:
    """A client that has a session and knows the leader; no snapshots, no new segments."""
    costs = Costs(monkeypatch)
    monkeypatch.delattr(TinyStepApplier, "step_keys")  # count with the slices of a real node
    quiet = OPTIONS._replace(clients=0, segment_bytes=1 << 20, snapshot_entries=NEVER_MS, actor_delay_us=1)
    scene = Scene("costs", quiet)
    scene.cluster.begin()
    scene.pick("leader")
    client = Client(scene)
    client.ask([requests.set_key(b"k", b"v")])
    costs.spent()
    return client, costs


def puts(count: int) -> list[requests.Request]:
    # The total stays below the size at which peer messages are split.
    return [requests.set_key(b"key %d" % number, bytes(100)) for number in range(count)]


NODES = 3
# These costs are independent of the number of operations in the client's frame.
WRITES = {
    "frames from clients": 1,
    "bus: Propose": 1,
    "bus: Append": NODES,  # to the log_writer
    "bus: Outbound": NODES,  # the leader's entries, each follower's reply
    "frames between nodes": 4,  # to each follower and back
    "bus: Inbound": 4,  # one for each of these, as none arrives at the same moment as another
    "syncs": NODES,
    "bus: Appended": NODES,
    "bus: Apply": NODES,
    "bus: Responses": 1,
    "frames to clients": 1,
    "encodings of entries": NODES,  # each node once; the leader's serves its disk, both followers and its applier
}
READS = {
    "frames from clients": 1,
    "bus: Read": 1,
    "heartbeats for reads": 1,  # one follower is enough to confirm leadership
    "bus: ReadAt": 1,
    "bus: Responses": 1,
    "frames to clients": 1,
}


READS_IN_TERM = {
    "frames from clients": 2,  # to the leader, and to another voter, which is asked for its term
    "bus: ReadInTerm": 1,
    "bus: TermRequest": 1,
    "bus: ReadAt": 1,
    "bus: Responses": 2,
    "frames to clients": 2,
}


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 64, 256])
def test_a_write_batch_has_a_fixed_cost(scene: tuple[Client, Costs], count: int) -> None:
    client, costs = scene
    client.ask(puts(count))
    # A batch is one command with one combined result, which every node encodes.
    expected = {**WRITES, "encodings of commands": 1, "encodings of results": NODES}
    assert costs.spent() == expected


def test_a_write_batch_is_one_log_entry(scene: tuple[Client, Costs]) -> None:
    client, _ = scene
    leader = raft_of(client.scene.pick("leader"))
    before = leader.commit_index
    client.ask(puts(256))
    assert leader.commit_index == before + 1


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 64, 256])
def test_a_read_batch_has_a_fixed_cost(scene: tuple[Client, Costs], count: int) -> None:
    client, costs = scene
    client.ask([requests.get_value(b"k")] * count)
    assert costs.spent() == {**READS, "encodings of results": count}


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, term_check.MAX_CHECKED_READS])
def test_serial_reads_use_term_reads(scene: tuple[Client, Costs], count: int) -> None:
    """A term read takes two round trips, like ReadIndex, but they run in parallel."""
    client, costs = scene
    for _ in range(term_check.WORTHWHILE_READS + 1):
        client.ask([requests.get_value(b"k")])
    costs.spent()
    client.ask([requests.get_value(b"k")] * count)
    assert costs.spent() == {**READS_IN_TERM, "encodings of results": count}


def test_serial_writes_each_cost_a_full_batch(scene: tuple[Client, Costs]) -> None:
    client, costs = scene
    for request in puts(3):
        client.ask([request])
    spent = costs.spent()
    assert {name: spent[name] for name in WRITES} == {name: 3 * count for name, count in WRITES.items()}
