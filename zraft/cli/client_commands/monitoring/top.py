"""zraft-cli top: a live view of leadership, request rates, latencies, replication lag and problems."""

import os
import select
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
lazy import termios
lazy import tty

import click

from zraft.cli.shared.output import align, escape_lines, shown
from zraft.cli.shared.program import SECONDS, WholeNumber, cleanup_on_signals, runnable
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.diagnosis import ClusterView, Report, diagnose
from zraft.diagnosis.rates import Interval, LatencyCounts
from zraft.protocol.status import BOUNDS_MS
from zraft.system.platforms import require_unix

CLEAR = "\x1b[H\x1b[J"
COLUMNS = ("NODE", "ROLE", "WRITES/s", "READS/s", "p99", "SYNC", "WAITING", "BEHIND", "RESTARTS", "WATCHES")
UNITS = tuple("ms" if column in ("p99", "SYNC") else "" for column in COLUMNS)  # above them, to fit 80 columns


@click.command("top", cls=SessionCommand, short_help="Show live cluster metrics.")
@click.option("--every", type=SECONDS, default=1.0, metavar="S", help="Refresh interval, in seconds or as in 500ms.")
@click.option("--times", type=WholeNumber(min=1), metavar="N", help="Exit after N refreshes.")
@click.pass_obj
def top_command(session: CliSession, every: float, times: int | None) -> None:
    """Show the leader, request rates, latencies and problems, live. Press q or Ctrl-C to quit.

    The rates count operations, also within a batch, except those that a node redirects or refuses. p99 and SYNC are the
    99th-percentile latencies of writes and of log fsyncs, in milliseconds. WAITING counts pending operations, BEHIND
    committed entries that the node has not applied, RESTARTS actor restarts since it started, and WATCHES the watches
    that it holds.
    """
    require_unix("top")
    if session.as_json:
        raise click.UsageError("top has no JSON output; use `zraft-cli status -o json`")
    before: dict[str, Report] | None = None
    began = time.monotonic()
    with session.connect() as client:
        refreshes = 0
        while times is None or refreshes < times:
            cluster = session.survey(client)
            now = time.monotonic()
            if before is not None:
                lines = render(cluster, before, now - began)
                click.echo((CLEAR if sys.stdout.isatty() else "") + escape_lines("\n".join(lines)))
                refreshes += 1
            before, began = {node["node"]: node for node in cluster.responding}, now
            if refreshes != times and _wait_for_quit(every):
                return


def _wait_for_quit(seconds: float) -> bool:
    """Wait up to `seconds`, and return whether the user pressed q."""
    if not _owns_terminal():
        time.sleep(seconds)
        return False
    deadline = time.monotonic() + seconds
    settings = termios.tcgetattr(sys.stdin)
    with cleanup_on_signals():
        try:
            tty.setcbreak(sys.stdin, termios.TCSANOW)  # TCSANOW keeps a q that was typed during the refresh
            while select.select([sys.stdin], [], [], max(0, deadline - time.monotonic()))[0]:
                if os.read(sys.stdin.fileno(), 1) in (b"q", b"Q", b""):
                    return True
        finally:
            with suppress(termios.error):  # the terminal may have hung up
                termios.tcsetattr(sys.stdin, termios.TCSANOW, settings)
    return False


def _owns_terminal() -> bool:
    """Return whether to read the keyboard. In a background job or before a pager, it belongs to another process."""
    try:
        return sys.stdin is not None and sys.stdout.isatty() and os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:
        return False


def render(cluster: ClusterView, before: Mapping[str, Report], seconds: float) -> list[str]:
    """Return the lines of one screen. `before` maps each node to its status `seconds` ago."""
    alive, leader = cluster.responding, cluster.leader_id
    commit_index = max((node.get("commit_index", 0) for node in alive), default=0)
    title = f"zraft: {f'leader {leader}' if leader else 'no leader'}, term {shown(cluster.term)}"
    if stores := [node for node in alive if "revision" in node]:  # a stalled applier reports nothing
        store = max(stores, key=lambda node: node["revision"])
        title += f", {store['keys']:,} key{'s' * (store['keys'] != 1)}, revision {store['revision']:,}"
    rows = [UNITS, COLUMNS]
    for node in alive:
        last = before.get(node["node"], node)  # without an earlier status, its totals are not rates
        if last.get("pid") != node.get("pid"):  # a new process counts from zero
            last = {}
        interval = Interval(last, node, seconds)
        syncs = LatencyCounts.of(node.get("log_write_times")).since(LatencyCounts.of(last.get("log_write_times")))
        rows.append(
            (
                node["node"],
                str(node.get("role")),
                f"{interval.writes.total / seconds:,.0f}",
                f"{interval.reads / seconds:,.0f}",
                quantile(interval.writes, 0.99),
                quantile(syncs, 0.99),
                str(node.get("client_pending", "-")),
                f"{max(0, commit_index - node['last_applied']):,}" if "last_applied" in node else "-",
                str(sum(max(0, actor["incarnation"] - 1) for actor in node.get("actors", {}).values())),
                f"{node['client_watches']:,}" if "client_watches" in node else "-",
            )
        )
    return [title, *align(rows), "", *(runnable(f"! {problem}") for problem in diagnose(cluster))]


def quantile(times: LatencyCounts, share: float) -> str:
    """Return the upper bound, in milliseconds, of the histogram bucket that contains the quantile `share`."""
    if not times.total:
        return "-"
    if (bound := times.bound_ms(share)) is None:
        return f">{BOUNDS_MS[-1]}"
    return f"<{bound}" if bound == BOUNDS_MS[0] else f"{bound}"
