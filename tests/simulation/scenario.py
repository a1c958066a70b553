"""Runs scenario files, which pair commands for a small cluster with the expected transcript.

A file consists of comments (`#`), blank lines and blocks. A block has commands, a `----` line, and their output up to
the next blank line. `run_scenario` executes the commands and returns the file with the actual output.

In the output, `2/1` is the entry at index 2 with term 1. `to disk` marks the start of a write and `durable` its
completion; the messages below it were waiting for it. Heartbeats are hidden by default.

Each `Script.do_...` method is a command. The prefix `quiet` suppresses a command's output. A command with no message,
write or node to act on is an error.

    nodes n1 n2 n3                  create the cluster, with empty disks and election timeouts of 300 ms
    given n1 log=1,1,2 term=3 vote=n2
                                    set n1's initial state: the terms of its entries, its term and its vote
    limit inflight 3                limit the messages in flight; also run-bytes (message size),
                                    and chunk-bytes (snapshot transfer)
    timeout n1 200ms                set n1's election timeout

    campaign n1                     expire n1's election timeout
    elect n1                        campaign, and run until all nodes know of n1's first commit
    propose n1 a b                  propose commands in one batch
    read n1 r1                      start a linearizable read named r1
    transfer n1 n3                  transfer leadership to n3, or by default to the best follower

    join n4                         start an empty node that waits to be added, replacing any node of that name
    change n1 add n4                request a change from n1: add, add-learner, remove, promote, or set n1 n3 n4

    stabilize                       deliver, write and apply until idle, without advancing time
    stabilize n1 n2                 the same, only for these nodes and the messages between them
    advance 100ms                   advance time in steps of 10 ms, stabilizing after each
    advance 100ms n1 n2             the same, with the other nodes paused
    tick 50ms n1                    advance time and tick n1 (default: all nodes), without delivering anything

    deliver n1 n2 AppendEntries #1  deliver messages, one batch per receiver; the optional filters are sender and
                                    receiver (* for any), message types, and position
    drop n1 n2                      drop the matching messages
    double n1 n2                    duplicate them
    hold n1 n2                      hold them back
    release n1 n2                   put held messages back in flight
    lose n1 n2 TimeoutNow           drop such messages from now on (* for all receivers)
    cut n1 n2                       cut the link in both directions
    cut-one-way n1 n2               cut the link from n1 to n2
    isolate n1 n2                   partition these nodes from the others
    heal                            restore all links

    disk n1                         complete n1's queued writes; `disk n1 1` completes only the first
    disks                           complete the queued writes of all nodes
    disk n1 stall                   stall the disk until `resume`; likewise `full` until `space`
    crash n1                        kill the node, losing its queued writes
    restart n1                      restart it from its disk; `restart n1 1` loads only one entry into memory
    wipe n1                         erase the disk of a stopped node
    restart-log-writer n1           restart only the log writer, losing its queue
    snapshot n1                     take a snapshot, which is durable once the snapshot writer has run
    files n1                        run the snapshot writer's queued writes and reads
    restart-snapshot-writer n1      restart the snapshot writer, losing its queue and any partial snapshot

    status                          show role, term, and the last, durable, commit and applied indexes
    members                         show each node's active configuration and its role in it
    progress n1                     show the replication state of n1's followers
    log n1                          show n1's entries, and those on disk if they differ
    terms                           show all logs in the paper's notation
    in-flight                       show pending messages and writes
    heartbeats on                   show heartbeats; `off` hides them again
"""

import json
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from unittest.mock import patch

from tests.simulation.scenario_cluster import Scene
from tests.simulation.scenario_format import (
    KINDS,
    format_entries,
    format_members,
    format_packet,
    format_progress,
    format_status,
    format_write,
)
from tests.unit.raft.cluster_harness import Node, Packet
from zraft.errors import ImpossibleState
from zraft.messages import Entry
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.raft import Raft
from zraft.raft.change import ChangeRejected, parse_change

LIMITS = {
    "inflight": "zraft.flow.limits.MAX_PEER_MESSAGES",
    "run-bytes": "zraft.raft.log.MAX_RUN_BYTES",
    "chunk-bytes": "zraft.raft.progress.SNAPSHOT_CHUNK_BYTES",
}


class ScriptError(Exception):
    """A command is invalid, or does not apply to the cluster's current state."""


def run_scenario(text: str, check: bool = True) -> str:
    """Run a scenario and return it with the actual output. `check` enables `cluster_invariants`.

    Raises ScriptError, or AssertionError for a violated invariant. Both include the line number.
    """
    result: list[str] = []
    lines = text.splitlines()
    with ExitStack() as undo:
        script = Script(undo, check)
        position = 0
        while position < len(lines):
            line = lines[position]
            position += 1
            if line == "----":
                while position < len(lines) and lines[position]:
                    position += 1
                result += ["----", *(script.take_lines() or ["(nothing)"])]
                continue
            result.append(line)
            if line and not line.startswith("#"):
                try:
                    script.command(line)
                except ScriptError as error:
                    raise ScriptError(f"line {position}, {line!r}: {error}") from None
                except (AssertionError, ImpossibleState) as error:
                    transcript = "\n".join(script.take_lines())
                    raise AssertionError(f"line {position}, {line!r}: {error}\n{transcript}") from error
    if script.take_lines():
        raise ScriptError("the last commands have no ---- under them")
    return "\n".join(result) + "\n"


class Script:
    """The commands of scenarios: each method `do_...` is one. Its arguments are the words after the command."""

    def __init__(self, undo: ExitStack, check: bool) -> None:
        self.undo = undo
        self.check = check
        self.scene: Scene | None = None
        self.join_counts: dict[str, int] = {}  # how often each joining machine was given an empty disk

    def command(self, line: str) -> None:
        words = line.split()
        quiet = words[0] == "quiet"
        verb, *arguments = words[1:] if quiet else words
        do: Callable[..., None] | None = getattr(self, "do_" + verb.replace("-", "_"), None)
        if do is None:
            raise ScriptError("there is no such verb")
        if self.scene:
            self.scene.quiet = quiet
        try:
            do(*arguments)
        except TypeError as error:
            if "positional argument" in str(error):
                raise ScriptError("wrong number of arguments") from None
            raise

    def take_lines(self) -> list[str]:
        if self.scene is None:
            return []
        lines, self.scene.lines = self.scene.lines, []
        return [line.replace(f"; feature level {HIGHEST_LEVEL}", "") for line in lines]  # every scenario has it

    @property
    def cluster(self) -> Scene:
        if self.scene is None:
            raise ScriptError("a script begins with `nodes n1 n2 ...`")
        return self.scene

    def node(self, name: str) -> Node:
        if name not in self.cluster.nodes:
            raise ScriptError(f"there is no node {name}")
        return self.cluster[name]

    def names(self, words: Iterable[str]) -> tuple[str, ...]:
        return tuple(self.node(word).id for word in words)

    # --- the cluster and its clocks

    def do_nodes(self, *names: str) -> None:
        if list(names) != [f"n{number}" for number in range(1, len(names) + 1)]:
            raise ScriptError("nodes are named n1, n2, ...")
        self.scene = Scene(len(names), self.check)

    def do_given(self, name: str, *fields: str) -> None:
        values = dict(field.split("=") for field in fields)
        terms = [int(term) for term in values.get("log", "").split(",") if term]
        self.cluster.write_log(self.node(name).id, terms, int(values["term"]), values.get("vote"))

    def do_limit(self, what: str, value: str) -> None:
        if what not in LIMITS:
            raise ScriptError(f"there is no limit {what}, only {', '.join(LIMITS)}")
        self.undo.enter_context(patch(LIMITS[what], int(value)))

    def do_timeout(self, name: str, milliseconds: str) -> None:
        least, most = self.node(name).raft.settings.election_timeout_ms
        if not least <= _ms(milliseconds) <= most:
            raise ScriptError(f"election timeouts are {least} to {most} ms")
        self.node(name).rng.timeout_ms = _ms(milliseconds)
        self.node(name).raft.arm_election()

    def do_heartbeats(self, on_or_off: str) -> None:
        self.cluster.heartbeats = on_or_off == "on"

    def do_advance(self, milliseconds: str, *names: str) -> None:
        self.cluster.advance(_ms(milliseconds), self.names(names))

    def do_tick(self, milliseconds: str, *names: str) -> None:
        self.cluster.now_ms += _ms(milliseconds)
        self.cluster.tick(*[self.node(name) for name in names])

    def do_stabilize(self, *names: str) -> None:
        self.cluster.settle(*self.names(names))

    # --- members

    def do_join(self, name: str) -> None:
        join_counts = self.join_counts[name] = self.join_counts.get(name, 0) + 1
        self.cluster.join(name, 100 * join_counts + int(name[1:]))

    def do_change(self, name: str, op: str, *nodes: str) -> None:
        self.names(nodes)
        raft = self.node(name).raft
        new = [node for node in nodes if node not in raft.membership.members]
        at = {node: {"client": f"client {node}", "peer": f"peer {node}"} for node in new}
        fields: dict[str, object] = {"op": op.removesuffix("-learner")}
        if op == "set":
            fields |= {"voters": nodes, "nodes": at}
        else:
            fields |= {"id": nodes[0], **at.get(nodes[0], {})}
        if op == "add-learner":
            fields["learner"] = True

        def begin(raft: Raft) -> str:
            try:
                change = parse_change(raft.membership, json.dumps(fields).encode())
                raft.change_members(change, {node: self.cluster[node].store_id for node in change.joining})
            except ChangeRejected as refusal:
                return str(refusal)
            return ""

        refusal = self.cluster.input(self.node(name), begin)
        if refusal:
            self.cluster.record(f"{name}: refuses, {refusal}")

    # --- one node

    def do_campaign(self, name: str) -> None:
        node = self.node(name)
        self.cluster.tick(node)  # if it was paused, it notices that first
        node.raft.election_deadline_ms = self.cluster.now_ms
        self.cluster.tick(node)

    def do_elect(self, name: str) -> None:
        self.do_campaign(name)
        self.cluster.settle()
        self.cluster.advance(60, ())

    def do_propose(self, name: str, *commands: str) -> None:
        if self.cluster.propose(self.node(name), *[command.encode() for command in commands]) is None:
            self.cluster.record(f"{name}: refuses {', '.join(commands)}")

    def do_read(self, name: str, context: str) -> None:
        if not self.cluster.read(self.node(name), context):
            self.cluster.record(f"{name}: refuses read {context}")

    def do_transfer(self, name: str, target: str = "") -> None:
        refusal = self.cluster.input(self.node(name), lambda raft: raft.transfer_leadership(target))
        if refusal:
            self.cluster.record(f"{name}: refuses, {refusal}")

    def do_crash(self, name: str) -> None:
        self.node(name).disk.queue.clear()
        self.node(name).disk.files.clear()
        self.cluster.stop(self.node(name))

    def do_restart(self, name: str, tail: str = "") -> None:
        node = self.node(name)
        if node.running:
            self.do_crash(name)
        self.cluster.start(node, int(tail) if tail else None)

    def do_restart_log_writer(self, name: str) -> None:
        node = self.node(name)
        node.disk.queue.clear()
        self.cluster.restart_log_writer(node)
        self.cluster.finish(node)

    def do_snapshot(self, name: str) -> None:
        if not self.node(name).applied:
            raise ScriptError("it has applied nothing")
        self.cluster.take_snapshot(self.node(name))

    def do_files(self, name: str) -> None:
        self.cluster.store(self.node(name))
        self.cluster.notify(self.node(name))

    def do_restart_snapshot_writer(self, name: str) -> None:
        self.cluster.restart_snapshot_writer(self.node(name))
        self.cluster.finish(self.node(name))

    def do_wipe(self, name: str) -> None:
        node = self.node(name)
        if node.running:
            raise ScriptError("the node is still running")
        self.cluster.wipe(node)

    def do_disk(self, name: str, what: str = "all") -> None:
        node = self.node(name)
        if what in ("stall", "resume"):
            node.disk.stalled = what == "stall"
        elif what in ("full", "space"):
            node.disk.stalled = what == "full"
            self.cluster.input(node, lambda raft: raft.on_disk_full(what == "full"))
        else:
            count = len(node.disk.queue) if what == "all" else int(what)
            if not 0 < count <= len(node.disk.queue):
                raise ScriptError(f"{len(node.disk.queue)} writes are queued")
            self.cluster.complete(node, count)
            self.cluster.finish(node)

    def do_disks(self) -> None:
        for node in self.cluster.nodes.values():
            self.cluster.complete(node)
            self.cluster.finish(node)

    # --- the network

    def chosen(self, packets: list[Packet], words: tuple[str, ...]) -> list[Packet]:
        """Return messages by [SENDER RECEIVER] [KIND ...] [#NUMBER]; * is any node. Raises ScriptError for none."""
        rest = list(words)
        found = list(packets)
        if rest and (rest[0] == "*" or rest[0] in self.cluster.nodes):
            ends = (rest.pop(0), rest.pop(0))
            found = [p for p in found if all(end in ("*", own) for end, own in zip(ends, p[:2], strict=True))]
        kinds = _kinds(word for word in rest if not word.startswith("#"))
        if kinds:
            found = [packet for packet in found if isinstance(packet.message, kinds)]
        for number in (int(word[1:]) for word in rest if word.startswith("#")):
            found = found[number - 1 : number]
        if not found:
            raise ScriptError("no such message is in flight")
        return found

    def do_deliver(self, *words: str) -> None:
        packets = self.chosen(self.cluster.network, words)
        for name in dict.fromkeys(packet.receiver for packet in packets):
            self.cluster.deliver(*[packet for packet in packets if packet.receiver == name])

    def do_drop(self, *words: str) -> None:
        for packet in self.take(words):
            self.cluster.record(f"{format_packet(packet)}  (lost)")

    def take(self, words: tuple[str, ...]) -> list[Packet]:
        packets = self.chosen(self.cluster.network, words)
        taken = {id(packet) for packet in packets}
        self.cluster.network[:] = [packet for packet in self.cluster.network if id(packet) not in taken]
        return packets

    def do_double(self, *words: str) -> None:
        self.cluster.network += [Packet(*packet) for packet in self.chosen(self.cluster.network, words)]

    def do_hold(self, *words: str) -> None:
        for packet in self.take(words):
            self.cluster.record(f"{format_packet(packet)}  (held back)")
            self.cluster.held.append(packet)

    def do_release(self, *words: str) -> None:
        packets = self.chosen(self.cluster.held, words)
        self.cluster.held = [packet for packet in self.cluster.held if packet not in packets]
        self.cluster.network += packets

    def do_cut(self, sender: str, receiver: str) -> None:
        a, b = self.names((sender, receiver))
        self.cluster.cut |= {(a, b), (b, a)}

    def do_cut_one_way(self, sender: str, receiver: str) -> None:
        self.cluster.cut.add((self.node(sender).id, self.node(receiver).id))

    def do_isolate(self, *names: str) -> None:
        self.cluster.isolate(*self.names(names))

    def do_lose(self, sender: str, receivers: str, *kinds: str) -> None:
        for receiver in tuple(self.cluster.nodes) if receivers == "*" else (receivers,):
            names = self.names((sender, receiver))
            self.cluster.lost_kinds.append((*names, _kinds(kinds)))

    def do_heal(self) -> None:
        self.cluster.heal()
        self.cluster.lost_kinds.clear()

    # --- output

    def do_status(self, *names: str) -> None:
        for name in self.names(names) or tuple(self.cluster.nodes):
            self.cluster.record(format_status(self.cluster[name]))

    def do_members(self, *names: str) -> None:
        for name in self.names(names) or tuple(self.cluster.nodes):
            self.cluster.record(format_members(self.cluster[name]))

    def do_progress(self, name: str) -> None:
        leader = self.node(name).raft.leader
        for peer, progress in leader.progress.items() if leader else ():
            self.cluster.record(format_progress(peer, progress))

    def do_log(self, *names: str) -> None:
        for name in self.names(names) or tuple(self.cluster.nodes):
            node = self.cluster[name]
            base = node.raft.log.base_index
            entries = [node.entry(index) for index in range(base + 1, node.raft.log.last_index + 1)]
            after = f"after {base}/{node.raft.log.term(base)}: " if base else ""
            disk = node.disk.entries[base:]
            self.cluster.record(
                f"{name}  {after}{format_entries(base + 1, entries)}{_on_disk(base + 1, entries, disk)}"
            )

    def do_terms(self, *names: str) -> None:
        for name in self.names(names) or tuple(self.cluster.nodes):
            self.cluster.record(f"{name}  {' '.join(map(str, self.cluster[name].log_terms))}".rstrip())

    def do_in_flight(self) -> None:
        for packet in self.cluster.network:
            self.cluster.record(format_packet(packet))
        for node in self.cluster.nodes.values():
            for item in node.disk.queue:
                self.cluster.record(f"{node.id}: to disk: {format_write(item)}")


def _on_disk(first: int, entries: list[Entry], disk: list[Entry]) -> str:
    return "" if entries == disk else f"  (on disk: {format_entries(first, disk)})"


def _kinds(words: Iterable[str]) -> tuple[type, ...]:
    chosen = tuple(words)
    for word in chosen:
        if word not in KINDS:
            raise ScriptError(f"there is no kind of message {word}")
    return tuple(KINDS[word] for word in chosen)


def _ms(text: str) -> int:
    if not text.endswith("ms"):
        raise ScriptError(f"{text}: times end in ms")
    return int(text[:-2])
