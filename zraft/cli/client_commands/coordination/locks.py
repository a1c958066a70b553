"""zraft-cli lock, elect and locks: run a command under a lock or as an elected leader, and list the holders."""

import os
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click

from zraft.cli.client_commands.keys.key_values import stale_option, suggesting_stale
from zraft.cli.shared import output
from zraft.cli.shared.program import TTL, Duration, ExitStatus, Failure, WholeNumber, cleanup_on_signals, note
from zraft.cli.shared.session import CliSession, RunningCommand, SessionCommand
from zraft.errors import Unavailable
from zraft.protocol.key_layout import name_of
from zraft.system.platforms import require_unix
lazy from zraft import Client
lazy from zraft.cli.client_commands.child.process import POLL_SECONDS
lazy from zraft.cli.client_commands.child.runs import run_locked
lazy from zraft.client.adapters import BlockingAdapter
lazy from zraft.client.requests import Request
lazy from zraft.client.waiting import finish
lazy from zraft.protocol.codec import prefix_end
lazy from zraft.protocol.kinds import RequestKind
lazy from zraft.recipes import Election, Lock
lazy from zraft.recipes.locks.base import LockBase
lazy from zraft.recipes.locks.holders import Contenders, contenders_request, names_request, split_partition

_LOCKS_PER_CALL = 500

_ttl_option = click.option(
    "--ttl",
    type=TTL,
    default=15.0,
    metavar="S",
    help="Lease TTL: seconds until another client can take over if this one crashes or is disconnected.",
)
_wait_option = click.option(
    "--wait",
    type=Duration(0),
    metavar="S",
    help="Exit with status 1 after waiting this many seconds; 0 does not wait. Default: no limit.",
)
_command_argument = click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED, metavar="-- COMMAND...")


@click.command("lock", cls=RunningCommand, short_help="Run a command while holding a lock.")
@_ttl_option
@_wait_option
@click.argument("name")
@_command_argument
@click.pass_obj
def lock_command(session: CliSession, ttl: float, wait: float | None, name: str, command: Sequence[str]) -> None:
    """Wait for the lock NAME, run COMMAND while holding it, and return its exit status.

    ZRAFT_LOCK_TOKEN is a fencing token: it is larger for each holder, so a resource can reject earlier holders.
    `zraft-cli set --fence "$ZRAFT_FENCE"` writes only while the lock is held.

    If the lock is lost or zraft-cli dies, the command and its descendants get SIGTERM, and SIGKILL at most 5 seconds
    later, before the lease can expire. After a loss the status is 4. Background processes end with the command.

    Example: zraft-cli lock locks/nightly-report -- ./report.sh
    """
    require_unix("running a command")
    with cleanup_on_signals(), session.connect() as client:
        client.revision()  # fails if the cluster is unavailable, so that periodic jobs do not pile up
        lock = Lock(client, os.fsencode(name), ttl=ttl)
        _run(lock, name, ttl, lambda: lock.acquire(timeout=wait), lock.release, command)


@click.command("elect", cls=RunningCommand, short_help="Run a command while leading an election.")
@_ttl_option
@_wait_option
@click.option("--value", default="", help="Value to publish while leading, such as an address.")
@click.argument("name")
@_command_argument
@click.pass_obj
def elect_command(
    session: CliSession, ttl: float, wait: float | None, value: str, name: str, command: Sequence[str]
) -> None:
    """Campaign in the election NAME, run COMMAND while leading, and return its exit status. See `lock`.

    Example: zraft-cli elect locks/scheduler --value 10.0.0.7:80 -- ./scheduler
    """
    require_unix("running a command")
    with cleanup_on_signals(), session.connect() as client:
        if wait is None:
            try:
                client.revision()
            except Unavailable as error:  # a standby may start before its cluster, but the endpoints may also be wrong
                note(f"zraft-cli: waiting for the cluster: {error}")
        election = Election(client, os.fsencode(name), ttl=ttl)
        _run(election, name, ttl, lambda: election.campaign(os.fsencode(value), timeout=wait), election.resign, command)


def _run(
    lock: LockBase,
    name: str,
    ttl: float,
    acquire: Callable[[], bool],
    release: Callable[[], None],
    command: Sequence[str],
) -> None:
    """Run the command while holding the lock, and exit with its status."""
    while acquire():
        try:
            # Right after an outage the lease may be about to expire: the command would be terminated at once.
            while not lock.lost and lock.valid_until - time.monotonic() < ttl / 2:
                time.sleep(POLL_SECONDS)
            if not lock.lost:
                raise SystemExit(run_locked(lock, name, ttl, command))
        finally:
            release()
    raise Failure(f"{name!r} is held by another client", ExitStatus.FAILED)


@click.command("locks", cls=SessionCommand, short_help="List locks and elections.")
@click.option(
    "--holders", type=WholeNumber(min=1), default=1, metavar="N", help="Show at least the first N as holders."
)
@stale_option
@click.argument("prefix", default="")
@click.pass_obj
def locks_command(session: CliSession, holders: int, stale: bool, prefix: str) -> None:
    """List the holders and waiters of locks and elections whose names begin with PREFIX.

    PROCESS is the HOST:PID that the contender has reported, from feature level 4 on. `zraft-cli lease show` prints the
    remaining time of a lease. With --stale, a holder's lease may have expired.

    A party is listed like a lock: all its members but the first are shown as waiting, unless you pass --holders.
    """
    with session.connect() as client, suggesting_stale(not stale):
        locks = _read_locks(client, os.fsencode(prefix), stale)
    if not locks:
        output.reject_pattern(os.fsencode(prefix))
    data, texts = [], []
    for name, contenders in locks.items():
        front, back = contenders.split()
        holding = max(holders, len(front))
        for position, entry in enumerate(front + back):
            state, contender = "holds" if position < holding else "waits", contenders.describe(entry)
            data.append(
                {"name": output.json_bytes(name), "state": state, "lease": entry.lease, "token": contender.token,
                 "value": output.json_bytes(entry.value), "host": contender.host, "pid": contender.pid}
            )  # fmt: skip
            process = contenders.processes.get(entry.lease) or "-"
            texts.append(
                (output.printable(name), state, str(entry.lease), str(contender.token), output.printable(entry.value),
                 output.printable(process.encode()))
            )  # fmt: skip
    session.print_table(data, ("NAME", "STATE", "LEASE", "TOKEN", "VALUE", "PROCESS"), texts)


def _read_locks(client: Client, prefix: bytes, stale: bool) -> dict[bytes, Contenders]:
    """Return the contenders of each lock whose `NAME/` has the prefix, from the nodes' index of locks."""

    def read(requests: Iterable[Request]) -> list[Any]:
        kind = RequestKind.READ_HERE if stale else RequestKind.READ
        return list(finish(BlockingAdapter(client).send([each._replace(kind=kind) for each in requests])))

    locks: dict[bytes, Contenders] = {}
    start, end = prefix, prefix_end(prefix)
    while names := read([names_request(start, end, _LOCKS_PER_CALL)])[0]:
        for name, contenders in zip(names, read(map(contenders_request, names)), strict=True):
            if len(contenders.entries) < contenders.total:  # they are too large for one response
                entries = [
                    each for each in client.range(name + b"/", stale=stale) if name_of(each.key, each.lease) == name
                ]
                contenders = contenders._replace(entries=sorted(entries, key=lambda entry: entry.create_revision))
            locks[name] = contenders
        start = names[-1] + b"/\0"
    return {name: locks[name] for name in sorted(locks, key=split_partition)}
