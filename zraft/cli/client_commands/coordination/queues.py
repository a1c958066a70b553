"""zraft-cli queues: shows job queues and their jobs, removes jobs, and requeues dead letters."""

import os
import sys
import time
from dataclasses import asdict, astuple
lazy import shutil
lazy import textwrap

import click

from zraft.cli.shared import output
from zraft.cli.shared.files import progress_bar
from zraft.cli.shared.program import ExitStatus, Failure, WholeNumber, note
from zraft.cli.shared.session import CliSession, SessionGroup
from zraft.errors import ZraftError
lazy from zraft.client.processes import parse_process
lazy from zraft.client.sync import Client
lazy from zraft.client.waiting import finish
lazy from zraft.recipes import JobStatus, Queue
lazy from zraft.recipes.adapters import awaited
lazy from zraft.recipes.queue.admin import listing as queue_admin
lazy from zraft.recipes.queue.admin.listing import count_items
lazy from zraft.recipes.queue.admin.purge import Purge, count_keys
lazy from zraft.recipes.queue.admin.requeue import requeue
lazy from zraft.recipes.queue.admin.summaries import summarize_all
lazy from zraft.recipes.queue.admin.tracking import find_job
lazy from zraft.recipes.queue.layout import Layout, is_id
lazy from zraft.recipes.queue.results import VALUE

STATES = ("waiting", "delayed", "claimed", "dead")  # importing them would slow --help
PAGE_ROWS = 500
VALUE_COLUMNS = 40


@click.group("queues", cls=SessionGroup, invoke_without_command=True, short_help="Inspect and repair job queues.")
@click.pass_context
def queues_group(context: click.Context) -> None:
    """Inspect job queues, remove jobs, and requeue dead letters. The default command is `list`."""
    if context.invoked_subcommand is None:
        context.invoke(list_command, prefix="")


@queues_group.command("list", short_help="List queues with their counts.")
@click.argument("prefix", default="")
@click.pass_obj
def list_command(session: CliSession, prefix: str) -> None:
    """Count the jobs of each queue under PREFIX. Restricted credentials need a permitted prefix.

    OLDEST is the time since the oldest waiting job was due. CLIENTS is the number of clients that wait for a job.
    FAILING counts the jobs that have failed and are being retried; they are also waiting, delayed or claimed.
    """
    with session.connect() as client:
        queues = finish(summarize_all(awaited(client), os.fsencode(prefix)))
    if not queues:
        output.reject_pattern(os.fsencode(prefix))
    data = [{"name": output.json_bytes(name), **each.as_json()} for name, each in queues.items()]
    rows = [
        (output.printable(name), *map(str, astuple(counts)), _duration(oldest_due), str(clients), str(failing))
        for name, (counts, oldest_due, clients, failing) in queues.items()
    ]
    session.print_table(data, ("NAME", *map(str.upper, STATES), "OLDEST", "CLIENTS", "FAILING"), rows)


@queues_group.command("show", short_help="List a queue's jobs, or show one.")
@click.option("--state", type=click.Choice(STATES), help="List only these jobs. Default: all but dead letters.")
@click.option("--limit", type=WholeNumber(min=1), default=50, metavar="N", help="List at most N jobs.")
@click.argument("name")
@click.argument("job", required=False, metavar="[ID]")
@click.pass_obj
def show_command(session: CliSession, state: str | None, limit: int, name: str, job: str | None) -> None:
    """List the jobs of the queue NAME in order. Exit with status 1 if it has neither jobs nor dead letters.

    With ID, show that job's state, attempts, kept result, last error, priority, times and payload. The status is 1 if
    it is not found.

    HOLDER is the worker's lease and, if it has restricted credentials, their name. LEFT is the time until a delay ends,
    or until a claim expires unless it is renewed. PROCESS is the worker's HOST:PID. ERROR is the job's last one,
    from the time FAILED; a terminal shows both below the row. JSON has the whole values, the priorities, and when each
    job was added, is due and was finished, in seconds since 1970.
    """
    if job is not None:
        if state is not None:
            raise click.UsageError("pass either the id of a job or --state")
        return _show_job(session, name, job)
    queue, start = os.fsencode(name), b""
    data: list[dict[str, object]] = []
    rows: list[tuple[str, ...]] = []
    with session.connect() as connected:
        client = awaited(connected)
        counts = finish(queue_admin.count_items(client, queue))
        if not any(astuple(counts)):
            raise Failure(_no_such_queue(name), ExitStatus.FAILED)
        while len(rows) < limit:
            items, start = finish(
                queue_admin.list_items(client, queue, state, start, min(limit - len(rows), PAGE_ROWS))
            )
            leases = finish(queue_admin.read_leases(client, items))
            for item in items:
                if (value := connected.get(item.entry.key)) is None:
                    continue  # a worker has finished it
                lease = leases.get(item.lease)
                owner, left = (lease.owner, lease.left) if lease else ("", None)
                process = lease.process if lease and not item.is_delayed else ""
                host, pid = parse_process(process)
                data.append(
                    {"id": output.json_bytes(item.id), "state": item.state, "attempts": item.attempts,
                     "lease": item.lease or None, "owner": owner or None, "left": left, "host": host, "pid": pid,
                     "value": output.json_bytes(value) if session.as_json else None,
                     "key": output.json_bytes(item.entry.key), "error": item.error, "failed_at": item.failed_at,
                     "priority": item.priority, **_times(item)}
                )  # fmt: skip
                holder = f"{item.lease} {owner}".strip() if item.lease and not item.is_delayed else "-"
                rows.append(
                    (output.printable(item.id), item.state, output.shown(item.attempts), holder,
                     _duration(left), output.truncate(value, VALUE_COLUMNS),
                     output.printable(process.encode()) or "-", _local_time(item.failed_at),
                     "-" if item.error is None else output.printable(item.error.encode()))
                )  # fmt: skip
            if not start:
                break
    headings = ("ID", "STATE", "ATTEMPTS", "HOLDER", "LEFT", "VALUE", "PROCESS", "FAILED", "ERROR")
    if sys.stdout.isatty() and not session.as_json:
        _print_with_errors_below(headings, rows, [each["error"] is not None for each in data])
    else:
        session.print_table(data, headings, rows)
    if start:
        note("note: more jobs follow: raise --limit" + ("" if state else ", or select a --state"))
    if counts.dead and state is None and not session.as_json:
        note(f"note: --state dead lists {output.counted(counts.dead, 'dead letter')}")


def _show_job(session: CliSession, name: str, job: str) -> None:
    _check_id(job)
    with session.connect() as client:
        found = finish(find_job(awaited(client), Layout(os.fsencode(name)), job.encode()))
    if found is None:
        causes = "it is unknown, was canceled, or is done and has no kept result"
        raise Failure(f"{job}: not in the queue {name!r}: {causes}", ExitStatus.FAILED)
    status = found.status
    result = found.result.data if found.result is not None and found.result.kind == VALUE else None
    contents = {"result": result, "value": status.value}
    data = {"id": job, **asdict(status), **(times := _times(status))}
    data |= {field: None if each is None else output.json_bytes(each) for field, each in contents.items()}
    shown, value = ("-" if each is None else output.truncate(each, VALUE_COLUMNS) for each in contents.values())
    error = "-" if status.error is None else output.printable(status.error.encode())
    headings = ("ID", "STATE", "ATTEMPTS", "RESULT", "ERROR", "PRIORITY", "ADDED", "DUE", "FINISHED", "VALUE")
    details = str(status.priority), *map(_local_time, times.values()), value
    row = (job, status.state, output.shown(status.attempts), shown, error, *details)
    if sys.stdout.isatty() and not session.as_json:  # one row would be wider than most terminals
        click.echo("\n".join(output.align(list(zip(headings, row, strict=True)))))
    else:
        session.print_table(data, headings, [row])


def _times(job: JobStatus | queue_admin.ListedItem) -> dict[str, float | None]:
    times = {"added_at": job.added_at, "due_at": job.due_at, "finished_at": job.finished_at}
    return {field: None if each is None else each.timestamp() for field, each in times.items()}


def _check_id(job: str) -> None:
    if not is_id(os.fsencode(job)):
        raise click.UsageError(f"{job!r} is not a job id; `zraft-cli queues show NAME` lists them")


def _print_with_errors_below(headings: tuple[str, ...], rows: list[tuple[str, ...]], have_failed: list[bool]) -> None:
    """As the last columns, the time and the error would begin beyond the edge of most terminals."""
    heading, *lines = output.align([row[:-2] for row in (headings, *rows)])
    click.echo(heading)
    width = shutil.get_terminal_size().columns
    for line, (*_, failed_at, error), has_failed in zip(lines, rows, have_failed, strict=True):
        click.echo(line)
        if has_failed:
            click.echo(textwrap.fill(f"{failed_at} {error}", width, initial_indent="  ", subsequent_indent="    "))


@queues_group.command("requeue", short_help="Move dead letters back to their queue.")
@click.option("--all", "every", is_flag=True, help="Requeue all dead letters.")
@click.argument("name")
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.pass_obj
def requeue_command(session: CliSession, every: bool, name: str, ids: tuple[str, ...]) -> None:
    """Move dead letters to the end of the queue NAME, with their attempts reset.

    Each moves atomically, so it is safe to interrupt or repeat this. The status is 1 if an ID is not a dead letter, or
    if one cannot be moved; the others are still requeued.
    """
    if every == bool(ids):
        raise click.UsageError("pass either the ids of dead letters or --all")
    chosen = list(dict.fromkeys(map(os.fsencode, ids)))
    with session.connect() as client:
        moved, skipped = finish(requeue(awaited(client), os.fsencode(name), None if every else chosen))
        if every and not (moved or skipped):  # not an error, because repeating the command must stay safe
            counts = finish(queue_admin.count_items(awaited(client), os.fsencode(name)))
            if name.endswith("/dead") and any(astuple(counts)):
                queue = name.removesuffix("/dead")
                raise Failure(f"to requeue the dead letters in {name!r}, name their queue: {queue!r}", ExitStatus.USAGE)
            if not any(astuple(counts)):
                note(f"note: {_no_such_queue(name)}")
    missing = sorted(set(chosen).difference(moved, skipped))
    data = {"requeued": len(moved), "skipped": list(map(output.json_bytes, skipped))}
    data["missing"] = list(map(output.json_bytes, missing))
    session.print(data, f"requeued {output.counted(len(moved), 'dead letter')}")
    reasons = (
        (missing, f"not among the dead letters of {name!r}"),
        (skipped, "held by a worker, delayed, or not written by a queue"),
    )
    if problems := [f"{_some(each)}: {reason}" for each, reason in reasons if each]:
        raise Failure("; ".join(problems), ExitStatus.FAILED)


@queues_group.command("cancel", short_help="Remove jobs that have not started.")
@click.argument("name")
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@click.pass_obj
def cancel_command(session: CliSession, name: str, ids: tuple[str, ...]) -> None:
    """Remove waiting or delayed jobs from the queue NAME. Dead letters are in the queue NAME/dead.

    An ID is what `put` returns and `queues show` lists. The status is 1 if a job is running or does not exist; the
    others are still canceled.
    """
    for job in ids:
        _check_id(job)
    canceled = 0
    kept: dict[str, list[bytes]] = {"claimed": [], "dead": [], "missing": []}
    with session.connect() as client:
        queue = Queue(client, os.fsencode(name))
        try:
            for job in dict.fromkeys(ids):
                if queue.cancel(job):
                    canceled += 1
                else:
                    kept[_why_kept(client, os.fsencode(name), job.encode())].append(job.encode())
        except ZraftError, KeyboardInterrupt:
            _note_progress("canceled", canceled, "job")
            raise
    data = {why: list(map(output.json_bytes, each)) for why, each in kept.items()}
    session.print({"canceled": canceled, **data}, f"canceled {output.counted(canceled, 'job')}")
    reasons = {
        "claimed": "held by a worker",
        "dead": f"among the dead letters, so name the queue {name + '/dead'!r}",
        "missing": f"not in the queue {name!r} (finished or canceled)",
    }
    if problems := [f"{_some(each)}: {reasons[why]}" for why, each in kept.items() if each]:
        raise Failure("; ".join(problems), ExitStatus.FAILED)


def _why_kept(client: Client, queue: bytes, job: bytes) -> str:
    found = finish(find_job(awaited(client), Layout(queue), job, keys_only=True))
    if found is None or found.item is None:
        return "missing"
    return "dead" if found.item.state == "dead" else "claimed"


@queues_group.command("purge", short_help="Remove all jobs that have not started.")
@click.option("--state", type=click.Choice(("waiting", "delayed", "dead", "done", "once")), help="Remove only these.")
@click.option("--yes", is_flag=True, help="Skip the confirmation. Required without a terminal.")
@click.argument("name")
@click.pass_obj
def purge_command(session: CliSession, state: str | None, yes: bool, name: str) -> None:
    """Remove the waiting and delayed jobs of the queue NAME, after a confirmation.

    `--state done` removes results instead. `--state once` removes the markers of `put(once=)`, which otherwise stay.

    Jobs that a worker holds are kept, as are those that were added, or failed for the first time, after the command
    started. A large purge is not atomic, but it is safe to interrupt.
    """
    if not yes and not _can_ask():
        raise click.UsageError("purged jobs cannot be recovered: add --yes to confirm")
    queue = os.fsencode(name)
    noun = {"dead": "dead letter", "done": "result", "once": "marker"}.get(state or "", "job")
    with session.connect() as connected:
        client = awaited(connected)
        purge = Purge(client, queue, state, connected.revision())
        before = asdict(finish(count_items(client, queue)))
        before["once"] = finish(count_keys(client, Layout(queue).markers))
        if state == "done":
            before["done"] = finish(count_keys(client, Layout(queue).results))
        chosen = {each: before[each] for each in ([state] if state else ["waiting", "delayed"])}
        total = sum(chosen.values())
        if total:
            question = f"Remove {output.counted(total, noun)} ({_by_state(chosen)}) from the queue {name!r}?"
            if not yes and not click.confirm(question, err=True):
                raise Failure("nothing was removed", ExitStatus.FAILED)
        try:
            with progress_bar(output.counted(total, noun)) as show:
                # Without a total, nobody has confirmed the removal of a job.
                finish(purge.run(lambda: show(min(purge.removed, total), total)) if total else purge.sweep())
            after = asdict(finish(count_items(client, queue)))
        except ZraftError, KeyboardInterrupt:
            _note_progress("purged", purge.removed, noun)
            raise
    data = {"purged": purge.removed, "skipped": purge.foreign, "remaining": after}
    session.print(data, f"purged {output.counted(purge.removed, noun)}")
    if purge.foreign:
        keys = output.printable(purge.first_foreign) + (" and others" if purge.foreign > 1 else "")
        raise Failure(f"kept {output.counted(purge.foreign, 'key')} not written by a queue: {keys}", ExitStatus.FAILED)
    if not any(before.values()):  # not an error, because repeating the command must stay safe
        note(f"note: {_no_such_queue(name)}")
    elif any(after.values()) and not session.as_json:
        note(f"note: still in the queue: {_by_state(after)}")
    if before["once"] and state is None and not session.as_json:
        note(f"note: kept {output.counted(before['once'], 'marker')} of put(once=); --state once removes markers")


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return output.duration(seconds) if sys.stdout.isatty() else f"{seconds:.0f} s"  # scripts rely on one unit


def _local_time(seconds: float | None) -> str:
    return "-" if seconds is None else time.strftime("%Y-%m-%dT%H:%M:%S%z", time.localtime(seconds))


def _can_ask() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _by_state(counts: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {state}" for state, count in counts.items() if count)


def _note_progress(verb: str, count: int, noun: str) -> None:
    if count:  # otherwise "it was not applied" would seem to cover the whole command
        note(f"{verb} at least {output.counted(count, noun)} so far; run the same command again to continue")


def _no_such_queue(name: str) -> str:
    return f"the queue {name!r} is empty or does not exist (see `zraft-cli queues`)"


def _some(ids: list[bytes]) -> str:
    return output.printable(ids[0]) + (f" and {len(ids) - 1} more" if ids[1:] else "")
