"""A node's status as metrics in the text format of Prometheus."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from zraft.bus.latencies import BOUNDS_MS

Status = Mapping[str, Any]
Samples = Iterable[tuple[Mapping[str, str], float]]


class Metric(NamedTuple):
    """`kind`: counter, gauge or histogram. `samples`: makes (labels, value) of a node's status; of a histogram
    (labels, the report of `Latencies`). A field that is missing leaves the metric out."""

    name: str
    kind: str
    help: str
    samples: Callable[[Status], Iterable[tuple[Mapping[str, str], Any]]]


def field(name: str) -> Callable[[Status], Samples]:
    """The samples of a metric that is a field of the status."""
    return lambda status: [({}, float(status[name]))]


def by(label: str, name: str, part: str = "") -> Callable[[Status], Iterable[tuple[Mapping[str, str], Any]]]:
    """The samples of a metric that has one value for each key of a field, or `part` of that value."""
    return lambda status: [({label: key}, value[part] if part else value) for key, value in status[name].items()]


def members(part: str) -> Callable[[Status], Samples]:
    """The samples of a metric with one value for each other member, which only a leader knows."""
    return lambda status: [
        ({"peer": member["id"]}, float(member[part]))
        for member in status["members"]
        if member["id"] != status["node"] and member[part] is not None
    ]


def unapplied(status: Status) -> Samples:
    """The applier may have answered later than consensus, and so have applied entries that were not committed then."""
    return [({}, float(max(0, status["commit_index"] - status["last_applied"])))]


def dropped(status: Status) -> Samples:
    """The samples for dropped frames, by where they came from."""
    names = (name for name in status if "_dropped_" in name or "undecodable" in name)
    return [({"field": name}, float(status[name])) for name in names]


def refusals(status: Status) -> Samples:
    """The samples for refusals by reason. Without keys nobody counts unknown ones."""
    counts = {**status["refusals"], "unknown_key": status.get("access_refused", 0)}
    return [({"reason": reason}, float(count)) for reason, count in counts.items()]


METRICS = (
    Metric("zraft_info", "gauge", "1, with the node's name, its role and its version.",
           lambda status: [({name: str(status[name]) for name in ("node", "role", "version")}, 1.0)]),
    Metric("zraft_has_leader", "gauge", "1 if the node knows a leader that reaches a majority, else 0.",
           lambda status: [({}, float(bool(status.get("leader"))))]),
    Metric("zraft_is_leader", "gauge", "1 if the node leads, else 0.",
           lambda status: [({}, float(status.get("role") == "leader"))]),
    Metric("zraft_leader_changes_total", "counter", "How often the node has seen another leader since it started.",
           field("leader_changes")),
    Metric("zraft_term", "gauge", "The present term of Raft: it grows with each election.", field("term")),
    Metric("zraft_members", "gauge", "How many members the cluster has.",
           lambda status: [({}, float(len(status["members"])))]),
    Metric("zraft_peer_active", "gauge", "Of the leader: 1 if it has heard from the member lately, else 0.",
           members("active")),
    Metric("zraft_peer_lag_entries", "gauge", "Of the leader: how many entries of its log the member does not hold.",
           lambda status: [(label, status["last_index"] - index) for label, index in members("match_index")(status)]),
    Metric("zraft_peer_round_trip_seconds", "histogram", "Of the leader: time until the member answered a heartbeat.",
           by("peer", "round_trips")),
    Metric("zraft_requests_total", "counter", "Answered requests of clients, by kind and outcome.",
           lambda status: [({"kind": kind, "outcome": outcome}, float(sum(times["counts"])))
                           for kind, outcomes in status["requests"].items() for outcome, times in outcomes.items()]),
    Metric("zraft_request_duration_seconds", "histogram", "How long answered requests took in the node, by kind.",
           lambda status: [({"kind": kind}, outcomes[outcome]) for kind, outcomes in status["requests"].items()
                           for outcome in outcomes if outcome in ("ok", "in_term")]),
    Metric("zraft_requests_waiting", "gauge", "Requests of clients that have no answer yet, without watches.",
           field("client_pending")),
    Metric("zraft_refusals_total", "counter",
           "Refused requests, by reason. For the reasons no_key and unknown_key: attempts to connect.", refusals),
    Metric("zraft_surplus_connections", "gauge", "Connections of clients beyond the limit of open files.",
           field("client_surplus")),
    Metric("zraft_frames_dropped_total", "counter", "Frames that made no sense, or came while queues were full.",
           dropped),
    Metric("zraft_watches", "gauge", "Watches of clients that wait at this node.", field("client_watches")),
    Metric("zraft_fsync_duration_seconds", "histogram", "How long it took to write to the log and sync it.",
           lambda status: [({}, status["log_write_times"])]),
    Metric("zraft_disk_busy", "gauge", "1 if the log's disk has been busy with one thing for 0.3 s, else 0.",
           field("disk_busy")),
    Metric("zraft_disk_full", "gauge", "1 if the log's disk is full, else 0.", field("disk_full")),
    Metric("zraft_uncommitted_entries", "gauge", "Entries in the node's log that it does not know to be committed.",
           lambda status: [({}, float(status["last_index"] - status["commit_index"]))]),
    Metric("zraft_unapplied_entries", "gauge", "Committed entries that the node's state does not have yet.", unapplied),
    Metric("zraft_log_bytes", "gauge", "Size of the log on disk.", field("log_bytes")),
    Metric("zraft_snapshot_bytes", "gauge", "Size of the newest snapshot.", field("snapshot_bytes")),
    Metric("zraft_snapshot_age_seconds", "gauge", "Seconds since a snapshot was saved, or the node started.",
           field("snapshot_age_seconds")),
    Metric("zraft_keys", "gauge", "Keys in the store.", field("keys")),
    Metric("zraft_revision", "gauge", "The store's revision: how many changes it has seen.", field("revision")),
    Metric("zraft_sessions", "gauge", "Sessions of clients.", field("sessions")),
    Metric("zraft_leases", "gauge", "Leases, those of locks among them.", field("leases")),
    Metric("zraft_locks", "gauge", "Locks, semaphores and elections that somebody holds.", field("locks")),
    Metric("zraft_actor_restarts_total", "counter", "How often each actor was restarted.",
           lambda status: [({"actor": name}, float(max(0, actor["incarnation"] - 1)))
                           for name, actor in status["actors"].items()]),
    Metric("zraft_actor_queue_messages", "gauge", "Messages that wait for each actor.", by("actor", "actors", "queue")),
    Metric("zraft_actor_messages_total", "counter", "Messages that each actor has received over the bus.",
           by("actor", "actors", "messages")),
    Metric("zraft_actor_stalled", "gauge", "1 if the actor makes no progress, else 0.",
           by("actor", "actors", "stalled")),
)  # fmt: skip


def process_metrics() -> Iterator[tuple[Metric, Samples]]:
    """What every client library of Prometheus tells of its process, where the system has `/proc`. When no further file
    can be opened, that is all that can be told."""
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    values: dict[tuple[str, str, str], float] = {}
    try:
        open_files = len(os.listdir("/proc/self/fd"))
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        booted = next(line for line in Path("/proc/stat").read_text().splitlines() if line.startswith("btime"))
    except StopIteration:  # some sandboxes do not say when they were booted
        return
    except OSError as error:
        if error.errno != errno.EMFILE:
            return
        open_files = most_files
    else:
        ticks = os.sysconf("SC_CLK_TCK")
        values = {
            ("process_cpu_seconds_total", "counter", "Processor time that the node has used."):
                (int(fields[11]) + int(fields[12])) / ticks,
            ("process_resident_memory_bytes", "gauge", "Memory that the node has in use."):
                int(fields[21]) * os.sysconf("SC_PAGE_SIZE"),
            ("process_start_time_seconds", "gauge", "When the node started, in Unix time."):
                int(booted.split()[1]) + int(fields[19]) / ticks,
        }  # fmt: skip
    values["process_open_fds", "gauge", "Open files and connections."] = open_files
    values["process_max_fds", "gauge", "How many may be open."] = most_files
    for (name, kind, text), value in values.items():
        yield Metric(name, kind, text, lambda _: ()), [({}, float(value))]


def expose(status: Status) -> str:
    """The metrics of a node with this status. What no actor has told is missing."""
    lines: list[str] = []
    for metric in METRICS:
        try:
            samples = list(metric.samples(status))
        except (KeyError, TypeError):
            continue
        lines += _lines(metric, samples)
    for metric, values in process_metrics():
        lines += _lines(metric, values)
    return "\n".join(lines) + "\n"


def _lines(metric: Metric, samples: Iterable[tuple[Mapping[str, str], Any]]) -> Iterator[str]:
    yield f"# HELP {metric.name} {metric.help}"
    yield f"# TYPE {metric.name} {metric.kind}"
    for labels, value in samples:
        if metric.kind != "histogram":
            yield f"{metric.name}{_text_of(labels)} {_number(value)}"
            continue
        total = 0
        for bound, count in zip((*(f"{ms / 1000:g}" for ms in BOUNDS_MS), "+Inf"), value["counts"], strict=True):
            total += count
            yield f"{metric.name}_bucket{_text_of({**labels, 'le': bound})} {total}"
        yield f"{metric.name}_sum{_text_of(labels)} {value['sum_ms'] / 1000:g}"
        yield f"{metric.name}_count{_text_of(labels)} {total}"


def _text_of(labels: Mapping[str, str]) -> str:
    pairs = [f'{name}="{_escaped(value)}"' for name, value in labels.items()]
    return "{" + ",".join(pairs) + "}" if pairs else ""


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else repr(value)
