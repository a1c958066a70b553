"""zraft-cli top: the cluster live in a terminal: who leads, rates, latencies, lags, and what is wrong."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

import click

from zraft.bus.latencies import BOUNDS_MS
from zraft.cli.client_commands.health import troubles_in
from zraft.cli.shared.output import align
from zraft.cli.shared.program import SECONDS, WholeNumber
from zraft.cli.shared.session import Session, SessionCommand

Status = Mapping[str, Any]

WRITES = ("write", "command")
READS = ("read", "read_in_term", "read_here")
CLEAR = "\x1b[H\x1b[J"
COLUMNS = ("NODE", "ROLE", "WRITES/s", "READS/s", "p99 ms", "SYNC ms", "WAITING", "BEHIND", "RESTARTS")


@click.command("top", cls=SessionCommand, short_help="Show the cluster live.")
@click.option("--every", type=SECONDS, default=1.0, metavar="S", help="Seconds between pictures.")
@click.option("--times", type=WholeNumber(min=1), metavar="N", help="End after so many pictures. Else with Ctrl-C.")
@click.pass_obj
def top_command(session: Session, every: float, times: int | None) -> None:
    """Show the cluster live: who leads, how much is asked, how long it takes, and what is wrong.

    p99 and SYNC: ninety-nine in a hundred writes of clients, and syncs of the log, were quicker. WAITING: requests
    without an answer. BEHIND: entries that the node lacks or has not applied. RESTARTS: of actors since the node
    started.
    """
    if session.as_json:
        raise click.UsageError("top is for people; programs take: status -o json")
    before: dict[str, Status] = {}
    began = time.monotonic()
    with session.connect() as client:
        shown = 0
        while times is None or shown < times:
            nodes = session.status_of(client)
            now = time.monotonic()
            if before:
                lines = picture(nodes, before, now - began)
                click.echo((CLEAR if sys.stdout.isatty() else "") + "\n".join(lines) + "\n", nl=False)
                shown += 1
            before, began = {node["endpoint"]: node for node in nodes}, now
            if times is None or shown < times:
                time.sleep(every)


def picture(nodes: Sequence[Status], before: Mapping[str, Status], seconds: float) -> list[str]:
    """Return the lines for these nodes. `before`: their status so many seconds ago, by endpoint."""
    alive = [node for node in nodes if not node.get("error")]
    newest = max(alive, key=lambda node: (node.get("term") or 0, node.get("commit_index") or 0), default={})
    commit_index = newest.get("commit_index") or 0
    leader = newest.get("leader")
    title = f"zraft: {f'{leader} leads' if leader else 'no leader'}, term {newest.get('term', '-')}"
    if stores := [node for node in alive if "revision" in node]:  # a stalled applier reports nothing
        store = max(stores, key=lambda node: node["revision"])
        title += f", {store['keys']:,} keys, revision {store['revision']:,}"
    rows = [COLUMNS]
    for node in alive:
        last = before.get(node["endpoint"], {})
        writes = latencies(node, last, WRITES)
        syncs = difference(node.get("log_write_times"), last.get("log_write_times"))
        rows.append(
            (
                node["node"],
                str(node.get("role")),
                f"{sum(writes) / seconds:,.0f}",
                f"{sum(latencies(node, last, READS)) / seconds:,.0f}",
                quantile(writes, 0.99),
                quantile(syncs, 0.99),
                str(node.get("client_pending", "-")),
                f"{max(0, commit_index - node['last_applied']):,}" if "last_applied" in node else "-",
                str(sum(max(0, actor["incarnation"] - 1) for actor in node.get("actors", {}).values())),
            )
        )
    return [title, "", *align(rows), "", *(f"! {line}" for line in troubles_in(nodes))]


def latencies(node: Status, before: Status, kinds: Sequence[str]) -> list[int]:
    """Return how many requests of these kinds took how long since then, as `zraft.bus.latencies` counts them."""
    total = [0] * (len(BOUNDS_MS) + 1)
    for kind in kinds:
        for outcome, times in node.get("requests", {}).get(kind, {}).items():
            last = before.get("requests", {}).get(kind, {}).get(outcome)
            total = [one + other for one, other in zip(total, difference(times, last), strict=True)]
    return total


def difference(times: Status | None, before: Status | None) -> list[int]:
    """Return what was counted since then. An actor that was restarted counts from 0."""
    counts = list(times["counts"]) if times else []
    last = before["counts"] if before else [0] * len(counts)
    return counts if sum(last) > sum(counts) else [one - other for one, other in zip(counts, last, strict=True)]


def quantile(counts: Sequence[int], share: float) -> str:
    """Return the time, in milliseconds, that this share of the events did not exceed."""
    wanted, seen = share * sum(counts), 0
    if not wanted:
        return "-"
    for bound, count in zip(BOUNDS_MS, counts, strict=False):
        seen += count
        if seen >= wanted:
            return f"<{bound}" if bound == BOUNDS_MS[0] else f"{bound}"
    return f">{BOUNDS_MS[-1]}"
